//! User and group names, as an image's `/etc/passwd` and `/etc/group` define them.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{Error, User, rootfs};

/// The numeric IDs that a user name resolves to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub uid: u32,
    pub gid: u32,
    pub supplemental_groups: Vec<u32>,
    /// The home directory, if the image knows the user.
    pub(crate) home: Option<String>,
}

/// Looks the user up in the root file system. Names must exist there; numeric IDs need not.
pub(crate) fn resolve(user: &User, root: &Path) -> Result<Identity, Error> {
    let (users, groups) = (rootfs::read_text(root, "etc/passwd")?, rootfs::read_text(root, "etc/group")?);
    identify(user, &users, &groups)
}

fn identify(user: &User, users: &str, groups: &str) -> Result<Identity, Error> {
    let (name, group) = match user.name.split_once(':') {
        Some((name, group)) => (name, Some(group).filter(|group| !group.is_empty())),
        None => (user.name.as_str(), None),
    };
    let name = if name.is_empty() { "0" } else { name };
    let number = |entry: &[&str], index: usize| entry.get(index).and_then(|text| id(text).ok().flatten());
    let given = id(name)?;
    let entry = entries(users)
        .find(|entry| if given.is_some() { number(entry, 2) == given } else { entry[0] == name });
    let uid = given.or_else(|| number(entry.as_deref()?, 2));
    let uid = uid.ok_or_else(|| Error::Invalid(format!("the image has no user {name:?} in /etc/passwd")))?;
    let gid = match group {
        Some(group) => {
            let gid = id(group)?.or_else(|| number(&entries(groups).find(|entry| entry[0] == group)?, 2));
            gid.ok_or_else(|| Error::Invalid(format!("the image has no group {group:?} in /etc/group")))?
        }
        None => entry.as_deref().and_then(|entry| number(entry, 3)).unwrap_or(0),
    };
    let mut supplemental_groups = user.supplemental_groups.clone();
    if let Some(entry) = entry.as_deref().filter(|_| !user.ignores_image_groups) {
        let is_member =
            |group: &Vec<&str>| group.get(3).is_some_and(|members| members.split(',').any(|m| m == entry[0]));
        supplemental_groups.extend(entries(groups).filter(is_member).filter_map(|group| number(&group, 2)));
    }
    // The primary group is listed, too, so that a process cannot escape permissions that deny this group access.
    supplemental_groups.push(gid);
    supplemental_groups.sort_unstable();
    supplemental_groups.dedup();
    let home = entry.as_deref().and_then(|entry| entry.get(5)).filter(|home| !home.is_empty());
    Ok(Identity { uid, gid, supplemental_groups, home: home.map(|home| (*home).to_owned()) })
}

/// Parses `text` as a numeric ID; `None` for a name. A number is never looked up as a name: `runAsNonRoot` has checked
/// the number, and an image could give that name to root.
fn id(text: &str) -> Result<Option<u32>, Error> {
    let Ok(number) = text.parse::<i64>() else { return Ok(None) };
    let id = i32::try_from(number).ok().and_then(|number| u32::try_from(number).ok());
    id.map(Some)
        .ok_or_else(|| Error::Invalid(format!("the user or group {text} is not between 0 and {}", i32::MAX)))
}

fn entries(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| line.split(':').collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const USERS: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv:/bin/sh\n";
    const GROUPS: &str = "root:x:0:\nweb:x:34:\nlogs:x:50:web,other\nstaff:x:60:\n";

    fn check(name: &str, expected: Option<(u32, u32, &[u32])>) {
        let user = User { name: name.into(), supplemental_groups: vec![7], ignores_image_groups: false };
        let found = identify(&user, USERS, GROUPS)
            .ok()
            .map(|found| (found.uid, found.gid, found.supplemental_groups));
        assert_eq!(found, expected.map(|(uid, gid, groups)| (uid, gid, groups.to_vec())), "{name}");
    }

    #[test]
    fn names_and_numbers_are_found_in_the_image() {
        check("", Some((0, 0, &[0, 7])));
        check("web", Some((33, 34, &[7, 34, 50])));
        check("33", Some((33, 34, &[7, 34, 50])));
        check("web:staff", Some((33, 60, &[7, 50, 60])));
        check("1000", Some((1000, 0, &[0, 7])));
        check("1000:1001", Some((1000, 1001, &[7, 1001])));
        check("nobody", None);
        check("web:nobody", None);
        check("-1", None);
    }

    #[test]
    fn a_number_is_never_a_name_of_root() {
        let users = "1000:x:0:0::/:/bin/sh\n-1:x:0:0::/:/bin/sh\n4294967296:x:0:0::/:/bin/sh\n";
        let ids = |name: &str| {
            let user = User { name: name.into(), ..User::default() };
            identify(&user, users, "2000:x:0:\n").ok().map(|found| (found.uid, found.gid))
        };
        assert_eq!(ids("1000:2000"), Some((1000, 2000)));
        assert_eq!(["-1", "4294967295", "4294967296"].map(ids), [None; 3]);
    }
}
