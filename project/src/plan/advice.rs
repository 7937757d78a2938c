//! Collects the advice on a plan.
//!
//! A stop here is a forecast from the project's files alone. `needs` refuses the deployment, since it also knows the flags, the
//! deployed application and the result of the build.

use super::Plan;
use crate::{
    advice::{Advice, Finding, code::Code, data_files::DataFile, ignored},
    detect::{Recipe, server::Server},
    file_rules::APP_DIR,
    manifest::declared::DefaultUrl,
    origin::Place,
};

impl Plan {
    /// A sentence for each file or key of the project that has no effect in Naru.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let uses_public_dir =
            self.recipe().takes_public_dir() || self.file().is_some_and(|file| file.assets.is_some());
        let mut warnings =
            ignored::warnings(&self.dir, self.manifest(), uses_public_dir, self.spin_manifest().as_ref());
        warnings.extend(self.recipe().warnings());
        warnings
            .extend(self.refusal.iter().map(|reason| format!("the Dockerfile is used, because {reason}")));
        warnings
    }

    /// Whether `naru.toml` decides who reaches the application.
    pub(super) fn has_own_exposure(&self) -> bool {
        self.file()
            .is_some_and(|file| file.expose.is_some() || file.hosts.iter().any(|hosts| !hosts.is_empty()))
    }

    /// The stops, and then the warnings. `code` is that of a server.
    pub(super) fn advice(&self, code: Option<&Code>) -> anyhow::Result<Vec<Advice>> {
        let name = self.check_name().err();
        let name = name.map(|error| Finding { place: None, reason: error.to_string(), key: Some("name") });
        let mut stops: Vec<_> = name.into_iter().chain(self.binding_stops()?).collect();
        let mut volume = None;
        if let (Recipe::Server(server), Some(code)) = (self.recipe(), code) {
            stops.extend(self.store_stop(server, code));
            volume = self.default_volume(code);
        }
        let warnings = self.warnings().into_iter().map(|reason| Finding { place: None, reason, key: None });
        Ok(stops
            .into_iter()
            .map(Advice::Stop)
            .chain(volume.into_iter().chain(warnings).map(Advice::Warning))
            .collect())
    }

    fn binding_stops(&self) -> anyhow::Result<Vec<Finding>> {
        let bindings = self.declared_bindings()?;
        let waivers = self.file().and_then(|file| file.allow_missing.as_deref()).unwrap_or_default();
        let is_refused = |name: &str| waivers.iter().all(|waiver| waiver != name);
        let keys = bindings
            .describe_keys(is_refused)
            .map(|keys| format!("{keys}, which may concern access or data"));
        let missing: Vec<_> = bindings.missing_names().into_iter().filter(|name| is_refused(name)).collect();
        let missing = (!missing.is_empty()).then(|| bindings.describe_missing(&missing));
        let dependencies = bindings.compose_dependencies.iter().filter(|service| is_refused(&service.name));
        let dependencies = dependencies.map(|service| Finding {
            place: None,
            reason: format!(
                "{}: deploy it first, or list it as `allow-missing` if the application can do without it",
                service.problem()
            ),
            key: Some("allow-missing"),
        });
        let dependencies: Vec<_> = dependencies.collect();
        let waivable = keys.into_iter().chain(missing).map(|problem| Finding {
            place: None,
            reason: format!(
                "{problem}: remove each, or list it as `allow-missing` if the application can do without it"
            ),
            key: Some("allow-missing"),
        });
        let needs_hosts = bindings.default_url == DefaultUrl::ReplacedByHosts && !self.has_own_exposure();
        let hosts = needs_hosts.then(|| Finding {
            place: None,
            reason: "with `workers_dev = false`, the Worker is public only at its routes, which Naru does not read: name their \
                     hosts as `hosts`, or set `expose`".into(),
            key: Some("hosts"),
        });
        let incomplete = bindings.incomplete.map(|reason| Finding { place: None, reason, key: None });
        Ok(incomplete.into_iter().chain(waivable).chain(dependencies).chain(hosts).collect())
    }

    fn store_stop(&self, server: &Server, code: &Code) -> Option<Finding> {
        let error = server.check_stores(code).err()?;
        let place = code.store().map(|(file, text)| Place::of_text(&self.tree(), file, &[text]));
        Some(Finding { place, reason: error.to_string(), key: None })
    }

    fn default_volume(&self, code: &Code) -> Option<Finding> {
        let is_settled = self.file().is_some_and(|file| {
            file.storage.paths.iter().any(|paths| !paths.is_empty())
                || file.storage.enabled == Some(false)
                || file.pod_template_patch.is_some()
        });
        if is_settled {
            return None;
        }
        let tree = self.tree();
        let place = code.sqlite_place(&tree).or_else(|| Some(DataFile::find(&tree, code)?.place))?;
        Some(Finding {
            place: Some(place),
            reason: format!(
                "the server seems to keep data in a file, so a new application gets a volume at {APP_DIR}, and one replica: \
                 set `storage.paths` to keep other directories, or `storage.enabled = false` to keep none"
            ),
            key: Some("storage.paths"),
        })
    }
}
