//! Translates between the names in `naru.toml` and those of Queues.

use naru_application::queue::{queue_object_name, schedule_object_name};

/// A Queue of an application, by its name in `naru.toml`.
#[derive(Debug, PartialEq, Eq)]
pub enum Member<'a> {
    Queue(&'a str),
    Schedule(&'a str),
}

/// `None` if the Queue is not one of this application.
pub fn member<'a>(owner: &str, queue: &'a str) -> Option<Member<'a>> {
    let schedule = queue.strip_prefix(&schedule_object_name(owner, "")).map(Member::Schedule);
    schedule.or_else(|| queue.strip_prefix(&queue_object_name(owner, "")).map(Member::Queue))
}

/// The Queues that `name` can mean, in the order of precedence. A name with a dot can be a Queue's own, also in a project.
pub fn candidates(application: Option<&str>, name: &str) -> Vec<String> {
    let Some(owner) = application else { return vec![name.into()] };
    let other = if name.contains('.') { name.into() } else { schedule_object_name(owner, name) };
    vec![queue_object_name(owner, name), other]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_name_never_leads_to_the_queue_of_another_application() {
        assert_eq!(member("shop", "shop.mail"), Some(Member::Queue("mail")));
        assert_eq!(member("shop", "shop.schedule.nightly"), Some(Member::Schedule("nightly")));
        assert_eq!(member("shop", "shop2.mail"), None);
        assert_eq!(candidates(Some("shop"), "mail"), ["shop.mail", "shop.schedule.mail"]);
        assert_eq!(candidates(Some("shop"), "blog.mail"), ["shop.blog.mail", "blog.mail"]);
        assert_eq!(candidates(None, "mail"), ["mail"]);
    }
}
