//! The project's bindings and handlers, as the adapter reads them from `config.json`.

use anyhow::ensure;
use naru_application::send_to;
use serde::Serialize;

use crate::manifest::{
    naru_toml::{FILE_NAME, ProjectFile},
    wrangler::{Rate, RateLimit, WorkerdBindings, Wrangler},
};

/// The label of the store, database or container that needs no name.
const DEFAULT_LABEL: &str = "default";

/// It goes into the image, so it has the names of variables, but never their values.
#[derive(Default, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AdapterConfig {
    pub has_wrangler_file: bool,
    /// The section of the wrangler file for which the bundle was built.
    pub environment: Option<String>,
    bindings: Vec<Binding>,
    /// The variables whose text is parsed for `env`.
    json_variables: Vec<String>,
    queues: Vec<HandledQueue>,
    schedules: Vec<HandledSchedule>,
    /// The patterns of the paths that the handler gets before the assets.
    worker_first: Vec<String>,
    /// The date and the flags choose the defaults of WebSockets.
    compatibility_date: Option<String>,
    compatibility_flags: Vec<String>,
    workerd: WorkerdBindings,
    /// The queues of the wrangler file's producers that have no consumer in this project. They are the default of `send-to`.
    #[serde(skip)]
    pub foreign_queues: Vec<String>,
}

/// Why `send-to` of `naru.toml` does not fit the bindings.
#[derive(Debug, thiserror::Error)]
enum SendToError {
    #[error("`send-to` in {FILE_NAME} replaces its producers: add the queue {0} there")]
    MissingProducer(String),
    #[error(
        "the producer of {queue} could mean {first} or {second} of `send-to` in {FILE_NAME}: remove one of them"
    )]
    AmbiguousProducer { queue: String, first: String, second: String },
    #[error(
        "the binding {binding} for {queue} of `send-to` in {FILE_NAME} has the name of another: rename a queue"
    )]
    SameBinding { binding: String, queue: String },
}

/// A name in `env`.
#[derive(Clone, Serialize)]
struct Binding {
    name: String,
    kind: BindingKind,
    /// The label of a store or a database, the name of a container, a queue or another application, the namespace of a rate
    /// limit, or the wrangler file's key of a missing binding.
    target: String,
    /// The default delay of a queue's messages, in seconds.
    delay: Option<u32>,
    rate: Option<Rate>,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum BindingKind {
    Assets,
    D1,
    Hyperdrive,
    Kv,
    Queue,
    R2,
    RateLimit,
    Service,
    Version,
    Waived,
}

#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct HandledQueue {
    name: String,
    /// In seconds.
    retry_delay: Option<u32>,
}

#[derive(Clone, Serialize)]
struct HandledSchedule {
    name: String,
    /// The expression that the handler gets.
    cron: String,
}

impl AdapterConfig {
    /// # Errors
    /// If `naru.toml` hides a queue or a trigger of the wrangler file, or two queues get one binding.
    pub fn new(wrangler: Option<&Wrangler>, file: Option<&ProjectFile>) -> anyhow::Result<Self> {
        let (mut config, send_to) = (Self::default(), file.and_then(|file| file.send_to.as_deref()));
        for queue in file.iter().flat_map(|file| file.queues.iter().flatten()) {
            config.queues.push(HandledQueue { name: queue.name.clone(), retry_delay: None });
        }
        for schedule in file.iter().flat_map(|file| file.schedules.iter().flatten()) {
            config
                .schedules
                .push(HandledSchedule { name: schedule.name.clone(), cron: schedule.cron.clone() });
        }
        match wrangler {
            Some(wrangler) => {
                config.add_handlers(wrangler, file)?;
                config.add_bindings(wrangler);
                config.add_producers(wrangler, send_to)?;
            }
            None => config.add_default_bindings(send_to.unwrap_or_default())?,
        }
        Ok(config)
    }

    /// The label that is meant by `name`, if that is no label, but the name of a KV binding in any case.
    pub fn intended_label(&self, name: &str) -> Option<&str> {
        let stores = || self.bindings.iter().filter(|binding| matches!(binding.kind, BindingKind::Kv));
        let meant = stores().find(|store| store.name.eq_ignore_ascii_case(name))?;
        stores().all(|store| store.target != name).then_some(meant.target.as_str())
    }

    fn add_default_bindings(&mut self, send_to: &[String]) -> Result<(), SendToError> {
        let stores = [("KV", BindingKind::Kv), ("DB", BindingKind::D1), ("BUCKET", BindingKind::R2)];
        self.bindings.extend(stores.map(|(name, kind)| Binding::new(name, kind, DEFAULT_LABEL)));
        self.bindings.push(Binding::new("ASSETS", BindingKind::Assets, ""));
        self.bindings.extend(self.queues.iter().map(|queue| Binding::of_queue(&queue.name)));
        for binding in send_to.iter().map(|queue| Binding::of_queue(queue)) {
            match self.bindings.iter().find(|other| other.name == binding.name) {
                None => self.bindings.push(binding),
                Some(other) if other.target == binding.target => {}
                Some(_) => {
                    return Err(SendToError::SameBinding { binding: binding.name, queue: binding.target });
                }
            }
        }
        Ok(())
    }

    /// The lists of `naru.toml` replace those of the wrangler file.
    fn add_handlers(&mut self, wrangler: &Wrangler, file: Option<&ProjectFile>) -> anyhow::Result<()> {
        for consumer in &wrangler.consumers {
            let (name, retry_delay) = (consumer.queue.clone(), consumer.retry_delay);
            if let Some(known) = self.queues.iter_mut().find(|known| known.name == name) {
                known.retry_delay = retry_delay;
                continue;
            }
            ensure!(
                file.is_none_or(|file| file.queues.is_none()),
                "[[queues]] in {FILE_NAME} replaces its consumers: add the queue {name} there"
            );
            self.queues.push(HandledQueue { name, retry_delay });
        }
        ensure!(
            wrangler.crons.is_empty() || file.is_none_or(|file| file.schedules.is_none()),
            "[[schedules]] in {FILE_NAME} would replace its `triggers.crons`: keep all schedules in one of the two files"
        );
        for cron in &wrangler.crons {
            self.schedules.push(HandledSchedule { name: cron.name.clone(), cron: cron.expression.clone() });
        }
        Ok(())
    }

    fn add_bindings(&mut self, wrangler: &Wrangler) {
        self.has_wrangler_file = true;
        self.compatibility_date.clone_from(&wrangler.compatibility_date);
        self.compatibility_flags.clone_from(&wrangler.compatibility_flags);
        self.worker_first.clone_from(&wrangler.worker_first);
        let json_variables = wrangler.vars.iter().filter(|(_, value)| !value.is_string());
        self.json_variables = json_variables.map(|(name, _)| name.clone()).collect();
        self.bindings
            .extend(wrangler.assets_binding.iter().map(|name| Binding::new(name, BindingKind::Assets, "")));
        // The names of a project without a wrangler file keep their data when it gets one.
        for store in &wrangler.kv_namespaces {
            self.bindings.push(Binding::new(&store.binding, BindingKind::Kv, store_label(&store.binding)));
        }
        for bucket in &wrangler.r2_buckets {
            let unnamed = if bucket.binding == "BUCKET" { DEFAULT_LABEL } else { &bucket.binding };
            let container = bucket.bucket_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(unnamed);
            self.bindings.push(Binding::new(&bucket.binding, BindingKind::R2, container));
        }
        for database in &wrangler.d1_databases {
            self.bindings.push(Binding::new(&database.binding, BindingKind::D1, DEFAULT_LABEL));
        }
        self.workerd = wrangler.workerd.clone();
        for RateLimit { name, namespace_id, simple } in &wrangler.rate_limits {
            self.bindings.push(Binding {
                rate: Some(*simple),
                ..Binding::new(name, BindingKind::RateLimit, namespace_id)
            });
        }
        for database in &wrangler.hyperdrive {
            self.bindings.push(Binding::new(&database.binding, BindingKind::Hyperdrive, ""));
        }
        self.bindings
            .extend(wrangler.version_binding.iter().map(|name| Binding::new(name, BindingKind::Version, "")));
        self.bindings
            .extend(wrangler.own_services.iter().map(|name| Binding::new(name, BindingKind::Service, "")));
        let declared = &wrangler.bindings;
        for (kind, targets) in
            [(BindingKind::Service, &declared.services), (BindingKind::Waived, &declared.missing)]
        {
            self.bindings.extend(targets.iter().map(|(name, target)| Binding::new(name, kind, target)));
        }
    }

    /// A producer names only its queue. `send_to` may add the owner; otherwise the deployment finds it.
    fn add_producers(&mut self, wrangler: &Wrangler, send_to: Option<&[String]>) -> Result<(), SendToError> {
        for producer in &wrangler.producers {
            let mut name = &producer.queue;
            if self.queues.iter().all(|queue| queue.name != *name) {
                match send_to {
                    Some(listed) => name = listed_as(name, listed)?,
                    None => self.foreign_queues.push(name.clone()),
                }
            }
            let binding = Binding::new(&producer.binding, BindingKind::Queue, name);
            self.bindings.push(Binding { delay: producer.delivery_delay, ..binding });
        }
        Ok(())
    }
}

impl Binding {
    fn new(name: &str, kind: BindingKind, target: &str) -> Self {
        Self { name: name.into(), kind, target: target.into(), delay: None, rate: None }
    }

    /// `ORDERS_MAIL` for `orders.mail`.
    fn of_queue(queue: &str) -> Self {
        Self::new(&queue.to_uppercase().replace(['-', '.'], "_"), BindingKind::Queue, queue)
    }
}

/// The entry of `send-to` for a producer's `queue`.
fn listed_as<'a>(queue: &str, listed: &'a [String]) -> Result<&'a String, SendToError> {
    let is_meant =
        |entry: &&String| *entry == queue || send_to::split(entry).is_some_and(|(_, name)| name == queue);
    let first = listed.iter().find(is_meant).ok_or_else(|| SendToError::MissingProducer(queue.into()))?;
    listed.iter().filter(is_meant).find(|other| *other != first).map_or(Ok(first), |second| {
        Err(SendToError::AmbiguousProducer {
            queue: queue.into(),
            first: first.clone(),
            second: second.clone(),
        })
    })
}

/// The label of the key-value store behind a KV namespace.
pub fn store_label(binding: &str) -> &str {
    if binding == "KV" { DEFAULT_LABEL } else { binding }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_wrangler_file_env_has_the_stores_and_the_queues() {
        let file =
            ProjectFile::parse("queues = [{ name = 'order-mail' }]\nsend-to = ['search.updates']").unwrap();
        let config = AdapterConfig::new(None, Some(&file)).unwrap();
        let names: Vec<_> = config.bindings.iter().map(|binding| binding.name.as_str()).collect();
        assert_eq!(names, ["KV", "DB", "BUCKET", "ASSETS", "ORDER_MAIL", "SEARCH_UPDATES"]);

        let file =
            ProjectFile::parse("queues = [{ name = 'order-mail' }]\nsend-to = ['order.mail']").unwrap();
        let error = AdapterConfig::new(None, Some(&file)).err().unwrap();
        assert!(matches!(error.downcast_ref(), Some(SendToError::SameBinding { .. })), "{error}");
    }

    #[test]
    fn a_producer_without_a_consumer_sends_to_another_application() {
        let dir = tempfile::tempdir().unwrap();
        let producers =
            "queues.producers = [{ binding = 'A', queue = 'own' }, { binding = 'B', queue = 'mail' }]";
        std::fs::write(dir.path().join("wrangler.toml"), producers).unwrap();
        let wrangler = Wrangler::read(dir.path(), None).unwrap();
        let check = |send_to: &str, targets: [&str; 2], foreign: &[&str]| {
            let file = ProjectFile::parse(&format!("queues = [{{ name = 'own' }}]\n{send_to}")).unwrap();
            let config = AdapterConfig::new(wrangler.as_ref(), Some(&file)).unwrap();
            assert!(config.bindings.iter().map(|binding| &binding.target).eq(targets), "{send_to}");
            assert_eq!(config.foreign_queues, foreign);
        };
        check("", ["own", "mail"], &["mail"]);
        check("send-to = ['orders.mail', 'orders.own']", ["own", "orders.mail"], &[]);
    }
}
