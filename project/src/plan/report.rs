//! A plan as `naru plan` prints it.
//!
//! **Invariant:** its text, saved as `naru.toml`, gives the same plan for every environment. So a value is only a comment if
//! another manifest or the build would otherwise lose its say. No secret is read.

use std::{collections::BTreeMap, fmt};

use serde::{Serialize, Serializer};
use toml::{Table, Value};

use super::{Plan, files::FileSelection, toml_text};
use crate::{
    advice::{Advice, Finding, code::Code},
    detect::{Recipe, check_paths_exist, dockerfile::Dockerfile, server::Language},
    manifest::{compose, declared::DefaultUrl, naru_toml::FILE_NAME, wrangler::Wrangler},
    origin::{Decided, Origin},
};

const ENVIRONMENTS: &str = "environments";
/// The comments of shorter lines begin in one column.
const MAX_ALIGNED: usize = 48;

/// The decisions and the advice of a plan. It is displayed as `naru.toml`.
#[derive(Serialize)]
pub struct Report {
    /// The subdirectory that has the project, and its `naru.toml`.
    #[serde(skip_serializing_if = "Option::is_none")]
    directory: Option<Decided<String>>,
    environment: Option<String>,
    /// The values that apply, by their dotted keys in `naru.toml`.
    #[serde(serialize_with = "by_key")]
    settings: Vec<Setting>,
    /// The Worker's bindings that Naru does not provide, or that call other applications.
    bindings: Bindings,
    files: Vec<FileSelection>,
    advice: Vec<Advice>,
    /// The entries of `naru.toml` that are for other environments, or that the command line overrides.
    #[serde(skip)]
    others: Vec<Setting>,
}

#[derive(Serialize)]
struct Bindings {
    /// Each with its key in the wrangler file.
    missing: BTreeMap<String, String>,
    /// Each with the application's name.
    services: BTreeMap<String, String>,
}

struct Setting {
    key: Vec<String>,
    decided: Decided<Value>,
    /// Whether it can be written to `naru.toml` without changing anything.
    is_saved: bool,
}

impl Plan {
    /// Searches a server's source code, so this takes time in proportion to its size.
    pub fn report(&self) -> anyhow::Result<Report> {
        if let Some(file) = &self.own_file {
            check_paths_exist(&self.tree(), file)?;
        }
        let code =
            matches!(self.recipe(), Recipe::Server(_)).then(|| Code::of_tree(&self.tree())).transpose()?;
        let mut settings = self.decisions();
        let mut given = self.given_settings()?;
        given.retain(|setting| settings.iter().all(|decision| decision.key != setting.key));
        settings.extend(given);
        if let (Recipe::Server(server), Some(code)) = (self.recipe(), &code)
            && self.file().is_none_or(|file| file.port.is_none())
        {
            // The build may find another port in the code that it writes.
            settings.push(Setting::new("port", server.port(code).map(i64::from), false));
        }
        if let Recipe::Server(server) = self.recipe()
            && let (Language::Python(python), None) = (&server.language, &server.base)
        {
            settings.push(Setting::new("build.base", python.official_base()?, false));
        }
        if let Recipe::Dockerfile(dockerfile) = self.recipe() {
            settings.extend(self.compose_settings(dockerfile));
        }
        if let Some(wrangler) = Wrangler::find(self.dir())
            && self.declared_bindings()?.default_url == DefaultUrl::Forbidden
            && !self.has_own_exposure()
        {
            let origin = Origin::key(&self.tree().relative(&wrangler).to_string_lossy(), "workers_dev");
            settings.retain(|setting| setting.key != ["expose"]);
            settings.push(Setting::new("expose", origin.decides("private"), false));
        }
        let bindings = self.recipe().declared_bindings();
        let script = Origin::key("package.json", "scripts.deploy");
        Ok(Report {
            directory: self.nested_dir.as_ref().map(|dir| script.decides(dir.display().to_string())),
            environment: self.environment.clone(),
            others: self.other_settings(&settings),
            settings,
            bindings: Bindings { missing: bindings.missing, services: bindings.services },
            files: self.file_selections(),
            advice: self.advice(code.as_ref())?,
        })
    }

    /// The values that a Compose file gives to a new application, where `naru.toml` has none.
    fn compose_settings(&self, dockerfile: &Dockerfile) -> Vec<Setting> {
        let (tree, mut settings) = (self.tree(), Vec::new());
        let mut port = self.file().and_then(|file| file.port).map(u16::from);
        if port.is_none()
            && let Some(planned) = dockerfile.service_port(&tree)
        {
            port = Some(planned.value);
            settings.push(Setting::new("port", planned.map(i64::from), false));
        }
        let is_unpublished = dockerfile.bindings.default_url == DefaultUrl::Unpublished
            || port.is_some_and(|port| dockerfile.bindings.unpublished_ports.contains(&port));
        if is_unpublished
            && !self.has_own_exposure()
            && let Some(name) = compose::FILE_NAMES.into_iter().find(|name| tree.has(name))
        {
            let origin = dockerfile
                .service
                .as_ref()
                .map_or_else(|| Origin::file(name), |service| service.origin("ports"));
            settings.push(Setting::new("expose", origin.decides("private"), false));
        }
        if let Some(service) = dockerfile.service.as_ref().filter(|service| !service.volumes.is_empty()) {
            let volumes = service.origin("volumes").decides(service.volumes.clone());
            settings.push(Setting::new("storage.paths", volumes, false));
        }
        settings
    }

    /// The values of `name`, `kind`, `entry`, `engine` and `start`.
    fn decisions(&self) -> Vec<Setting> {
        // Whether an environment sets one of `keys`, by which it may get another recipe.
        let has_section_with = |keys: &[&str]| {
            let sections = self.own_file.as_ref().and_then(|file| file.written.get(ENVIRONMENTS)?.as_table());
            sections
                .into_iter()
                .flat_map(Table::values)
                .any(|section| keys.iter().any(|key| section.get(key).is_some()))
        };
        let may_differ =
            self.environment.is_none() && has_section_with(&["assets", "build", "entry", "start"]);
        // The default name depends on the recipe, and a saved one is for all environments.
        let is_name_fixed = self.shortened_name.is_none()
            && self.environment.is_none()
            && self.refusal.is_none()
            && !may_differ
            && !has_section_with(&["image", "kind"]);
        // The sections of a wrangler file may have entries of their own, and make even a Dockerfile's project a Worker.
        let has_wrangler_file =
            matches!(self.recipe(), Recipe::JavaScript(project) if project.config.has_wrangler_file);
        let is_fixed = !may_differ && self.recipe.origin != Origin::Flag && self.refusal.is_none();
        let setting = |key: &str, decided: Decided<String>, is_saved: bool| {
            // An environment does not inherit every key.
            let file = self.own_file.as_ref().filter(|file| file.table_over(Table::new()).contains_key(key));
            let own = file.and_then(|file| file.origin(&[key])).filter(|_| decided.origin != Origin::Flag);
            let is_saved = is_saved || own.is_some();
            Setting::new(
                key,
                Decided { origin: own.unwrap_or(decided.origin), value: decided.value },
                is_saved,
            )
        };
        let kind = self.recipe.origin.clone().decides(self.recipe().kind().to_string());
        // Only the build finds the native packages with which a Python project needs Linux.
        let is_kind_fixed = is_fixed && !matches!(self.recipe(), Recipe::Python(_));
        let mut settings =
            vec![setting("name", self.name.clone(), is_name_fixed), setting("kind", kind, is_kind_fixed)];
        settings.extend(
            self.recipe().entry().map(|entry| setting("entry", entry, is_fixed && !has_wrangler_file)),
        );
        if let Recipe::JavaScript(javascript) = self.recipe()
            && (javascript.entry.is_some() || javascript.wrangler.is_incomplete)
        {
            // Saved, it would keep the wrangler file and the bundle from choosing.
            settings.push(setting("engine", javascript.engine(), false));
        }
        settings.extend(self.recipe().start().map(|start| setting("start", start, is_fixed)));
        settings
    }

    /// The values of `naru.toml` and of the recipe's manifest that apply.
    fn given_settings(&self) -> anyhow::Result<Vec<Setting>> {
        let Some(file) = self.file() else { return Ok(Vec::new()) };
        let (mut own, manifest) = (file.table_over(Table::new()), self.tree().relative(self.manifest()));
        own.remove(ENVIRONMENTS);
        let own: Vec<_> = entries(own).into_iter().map(|(key, _)| key).collect();
        let mut all = file.table_over(self.recipe().settings()?);
        all.remove(ENVIRONMENTS);
        let setting = |(key, value): (Vec<String>, Value)| {
            let names: Vec<_> = key.iter().map(String::as_str).collect();
            let origin = match file.origin(&names).filter(|_| own.contains(&key)) {
                Some(origin) => origin,
                None if value.as_table().is_some() => return None,
                None => Origin::key(&manifest.to_string_lossy(), self.recipe().source_key(&names)),
            };
            Some(Setting { is_saved: origin.is_in(FILE_NAME), key, decided: origin.decides(value) })
        };
        Ok(entries(all).into_iter().filter_map(setting).collect())
    }

    /// The entries of `naru.toml` for which `settings` do not stand.
    fn other_settings(&self, settings: &[Setting]) -> Vec<Setting> {
        let is_shown = |key: &[String]| match &self.environment {
            Some(name) => key == ["name"] || (key.len() > 1 && key[0] == ENVIRONMENTS && key[1] == *name),
            None => settings.iter().any(|setting| setting.is_saved && setting.key == key),
        };
        let written = self.own_file.iter().flat_map(|file| entries(file.written.clone()));
        let setting = |(key, value): (Vec<String>, Value)| Setting {
            decided: Origin::key(FILE_NAME, key.join(".")).decides(value),
            key,
            is_saved: true,
        };
        written.filter(|(key, _)| !is_shown(key)).map(setting).collect()
    }
}

impl Setting {
    fn new(key: &str, decided: Decided<impl Into<Value>>, is_saved: bool) -> Self {
        Self { key: key.split('.').map(String::from).collect(), decided: decided.map(Into::into), is_saved }
    }

    fn assignment(&self) -> String {
        let text = format!("{} = {}", toml_text::key(&self.key), toml_text::value(&self.decided.value));
        if self.is_saved { text } else { toml_text::comment(&text) }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Decided { value, origin }) = &self.directory {
            let text = format!("the project and its {FILE_NAME} are in {value}/ ({origin})");
            writeln!(formatter, "{}", toml_text::comment(&text))?;
        }
        let (mut top, mut section): (Vec<_>, Vec<_>) = (Vec::new(), Vec::new());
        for setting in &self.settings {
            let is_shared = self.environment.is_none() || setting.key == ["name"];
            let table = if is_shared { &mut top } else { &mut section };
            table.push(setting);
        }
        top.extend(&self.others);
        write_settings(formatter, &top)?;
        if let Some(name) = &self.environment {
            writeln!(formatter, "\n[{}]", toml_text::key(&[ENVIRONMENTS.into(), name.clone()]))?;
            write_settings(formatter, &section)?;
        }
        for selection in &self.files {
            writeln!(formatter, "{}", toml_text::comment(&selection.to_string()))?;
        }
        for advice in &self.advice {
            let (level, Finding { place, reason, .. }) = match advice {
                Advice::Warning(finding) => ("warning", finding),
                Advice::Stop(finding) => ("stop", finding),
            };
            let place = place.as_ref().map(|place| format!("{place}: ")).unwrap_or_default();
            writeln!(formatter, "{}", toml_text::comment(&format!("{level}: {place}{reason}")))?;
        }
        Ok(())
    }
}

fn write_settings(formatter: &mut fmt::Formatter<'_>, settings: &[&Setting]) -> fmt::Result {
    let lines: Vec<_> =
        settings.iter().map(|setting| (setting.assignment(), &setting.decided.origin)).collect();
    let widths = lines.iter().map(|(text, _)| text.chars().count());
    let width = widths.filter(|width| *width <= MAX_ALIGNED).max().unwrap_or_default();
    for (text, origin) in lines {
        writeln!(formatter, "{text:width$} {}", toml_text::comment(&origin.to_string()))?;
    }
    Ok(())
}

/// The values below `table` that are no tables with entries, each with its dotted key.
fn entries(table: Table) -> Vec<(Vec<String>, Value)> {
    let mut all = Vec::new();
    for (name, value) in table {
        match value {
            Value::Table(inner) if !inner.is_empty() => {
                all.extend(
                    entries(inner)
                        .into_iter()
                        .map(|(key, value)| ([vec![name.clone()], key].concat(), value)),
                );
            }
            value => all.push((vec![name], value)),
        }
    }
    all
}

fn by_key<S: Serializer>(settings: &[Setting], output: S) -> Result<S::Ok, S::Error> {
    output.collect_map(settings.iter().map(|setting| (toml_text::key(&setting.key), &setting.decided)))
}
