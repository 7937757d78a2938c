//! Gives a project that names neither migrations nor a release command its own way to create tables.

use std::collections::{BTreeMap, BTreeSet};

use naru_application::names::{ApplicationName, DECLINED};
use serde_json::json;

use super::{Inputs, Target, merge::Merged};
use crate::schema::DjangoSetup;

/// The settings that have a default which writes to the database.
const KEYS: [&str; 2] = ["migrations", "release"];
/// It runs in the container, since only Django's settings tell which database that has.
const DJANGO_TABLES: &str = include_str!("../../../interpreters/servers/django_tables.py");
/// The first line of [`DJANGO_TABLES`], by which a later deployment tells it from a command of the user's.
const DJANGO_TABLES_TITLE: &str = "# Naru's default release command for Django.";
const DJANGO_PYTHON: &str = include_str!("../../../interpreters/servers/django_python.sh");

impl Inputs {
    /// Takes the migrations of a [`crate::UnappliedSchema`], unless the build has named others, or has chosen Linux.
    pub fn set_default_migrations(&mut self, files: BTreeMap<String, String>) {
        if self.migrations.is_empty() && !self.is_server {
            self.migrations = files;
        }
    }
}

/// The list for the annotation [`DECLINED`]. A key stays in it from its `--unset` until it gets a value.
pub fn declined(merged: &Merged, target: &Target<'_>) -> BTreeSet<String> {
    let recorded = target.recorded(DECLINED);
    let is_declined = |key: &String| {
        !merged.given.contains_key(key) && (merged.unset.contains(key) || recorded.contains(key))
    };
    KEYS.into_iter().map(String::from).filter(is_declined).collect()
}

/// Gives a Django project a release command, which migrates only a database that it has found empty once. Each deployment of
/// the project writes that anew. An application that has served without it gets its tables in another way.
pub fn fit_django_release(merged: &mut Merged, inputs: &Inputs, target: &Target<'_>, is_declined: bool) {
    if !inputs.is_project {
        return;
    }
    let current = target.existing.and_then(|existing| existing.application.as_ref());
    let has_served = current.and_then(|current| current.status.as_ref()?.version).is_some();
    let version = &mut merged.spec.version;
    let had_default = version.release.iter().any(|word| word.starts_with(DJANGO_TABLES_TITLE));
    if had_default {
        version.release.clear();
    }
    let migrates = !version.release.is_empty()
        || version.migrations.is_some()
        || version.args.iter().any(|word| word.contains("migrate"));
    let is_wanted = !is_declined && !migrates && (had_default || !has_served);
    let Some(setup) = inputs.django_setup.as_ref().filter(|_| is_wanted) else { return };
    let ApplicationName { namespace, name } = target.name;
    let (launcher, mut options) = match setup {
        DjangoSetup::Entry(entry) => (vec!["python", "-c"], json!({ "entry": entry, "manage": null })),
        DjangoSetup::Dockerfile { module, manage, digest } => (
            vec!["sh", "-c", DJANGO_PYTHON, "sh"],
            json!({ "entry": module, "manage": manage, "digest": digest }),
        ),
        DjangoSetup::Unknown { reason } => {
            merged.warn(format!(
                "nothing runs Django's `migrate` for {name}, since {reason}: put that command into `release` in naru.toml"
            ));
            return;
        }
    };
    options["owner"] = target.existing.map(|_| format!("{namespace}/{name}")).into();
    let options = options.to_string();
    version.release =
        launcher.into_iter().chain([DJANGO_TABLES, options.as_str()]).map(String::from).collect();
    if !had_default {
        merged.notes.push(format!(
            "Django's `migrate` runs before each version of {name}, if its database begins without tables"
        ));
    }
}
