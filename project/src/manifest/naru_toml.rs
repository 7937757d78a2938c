//! `naru.toml`. Each value is checked as it is read, so that an error has its line.
//!
//! The docstrings of the fields are the text of `docs/reference/naru-toml.md`.

mod kind;
mod sections;

use std::{
    collections::BTreeMap,
    fmt,
    io::ErrorKind,
    num::NonZeroU16,
    path::{Path, PathBuf},
};

use anyhow::anyhow;
use naru_annotations::edit_distance;
use naru_application::{names::ApplicationName, queue::check_schedule, send_to};
use naru_model::{image_name::ImageName, validation::names::is_dns1123_label};
use naru_routing::client_limits::{BODY_SIZE_FORMAT, REQUESTS_FORMAT, parse_body_size, parse_rate};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, MapAccess, Visitor, value::MapAccessDeserializer},
};
use toml::de::DeTable;

use super::value_at;
use crate::{
    assets::Fallback,
    checks, environment,
    flags::Expose,
    origin::{Origin, Place},
    shell,
    tree::{ReadError, Tree, line_at, pasted_text_hint, read_lossy, read_text},
};

pub use kind::{Engine, Kind};

pub const FILE_NAME: &str = "naru.toml";
/// The file that a build command writes, unless `naru.toml` names another.
pub const DEFAULT_OUTPUT: &str = "app.wasm";

/// Keys that users may expect, each with the thing to do instead.
const UNSUPPORTED: [(&str, &str); 1] =
    [("secrets", "keep them out of the file, and use `naru secret set` or --secret")];

/// The content of a `naru.toml`. Serializing it leaves out the keys that do not go to the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct ProjectFile {
    /// The default comes from the project's manifest or directory.
    #[serde(deserialize_with = "name", skip_serializing)]
    pub name: Option<String>,
    /// The directories of [several projects](../guides/several-services.md), which are deployed as one. The file then has no other key.
    #[serde(skip_serializing)]
    pub members: Option<Vec<String>>,
    /// One of [the kinds](projects.md#kinds). By default, the files decide.
    #[serde(skip_serializing)]
    #[schemars(with = "Option<String>")]
    pub kind: Option<Kind>,
    /// JavaScript's module with the handler, Python's `module:name` or `module:factory()`, or the directory of Go's package `main`.
    #[serde(deserialize_with = "not_blank", skip_serializing)]
    pub entry: Option<String>,
    /// JavaScript's [engine](javascript.md#engines): `interpreter` or `workerd`. By default, workerd only if the project needs it.
    #[serde(skip_serializing)]
    #[schemars(with = "Option<String>")]
    pub engine: Option<Engine>,
    /// The shell command that starts a Node.js server.
    #[serde(deserialize_with = "not_blank", skip_serializing)]
    pub start: Option<String>,
    /// An image to run instead of a build.
    #[serde(deserialize_with = "image", skip_serializing)]
    pub image: Option<String>,
    /// A Secret of the type `kubernetes.io/dockerconfigjson`.
    #[serde(deserialize_with = "object_name")]
    pub image_pull_secret: Option<String>,
    /// `public` (the default with HTTP), `private` (HTTP in the cluster), `tcp` (in the cluster) or `none`.
    #[schemars(with = "Option<String>")]
    pub expose: Option<Expose>,
    /// The host names of a public application, [perhaps with paths](../guides/front-door.md). Flag: `--host`.
    #[serde(deserialize_with = "hosts")]
    pub hosts: Option<Vec<String>>,
    /// Host names whose visitors are sent to the first of `hosts`.
    #[serde(deserialize_with = "host_names")]
    pub redirect_hosts: Option<Vec<String>>,
    /// `false` keeps gateways from [compressing text](gateways.md#compression).
    pub compress: Option<bool>,
    /// A Secret of the type `kubernetes.io/tls`, for the hosts.
    #[serde(deserialize_with = "object_name")]
    pub tls_secret: Option<String>,
    /// The port on which a Linux container or a WebAssembly command listens.
    pub port: Option<NonZeroU16>,
    /// The program's arguments, or a server's whole command.
    pub args: Option<Vec<String>>,
    /// A path that must respond with success before a pod gets requests.
    #[serde(deserialize_with = "url_path")]
    pub health_path: Option<String>,
    /// `false` skips [the first request](deploying.md#the-first-request), or the check of a Linux server's start.
    pub first_request: Option<bool>,
    /// The maximum for [autoscaling](deploying.md#autoscaling).
    pub max_replicas: Option<NonZeroU16>,
    /// A directory of SQLite migrations, or one .sql file.
    pub migrations: Option<String>,
    /// A command that [runs before each new version](deploying.md#tasks), without a shell.
    #[serde(deserialize_with = "command_line")]
    #[schemars(with = "Option<String>")]
    pub release: Option<Vec<String>>,
    /// A file with Spin's runtime configuration.
    pub runtime_config: Option<String>,
    /// Imports, bindings, services and other hosts' rules that the program can do without, such as `AI`. A call of one fails.
    pub allow_missing: Option<Vec<String>>,
    /// Environment variables, which also configure components and Spin.
    #[serde(deserialize_with = "variables")]
    pub env: BTreeMap<String, String>,
    /// The namespace's key-value store for a label, as in `cache = "shared"`. Applications that name the same store share it.
    pub stores: BTreeMap<String, String>,
    /// [The queues of other applications](queues.md#send-to-another-application) that the program sends to, such as `orders.mail`.
    #[serde(deserialize_with = "queue_names", serialize_with = "by_name")]
    pub send_to: Option<Vec<String>>,
    /// A strategic merge patch of the pod template, whose container is `main`.
    pub pod_template_patch: Option<BTreeMap<String, serde_json::Value>>,
    /// The keys that differ in each [environment](../guides/environments.md).
    #[serde(skip_serializing)]
    #[schemars(with = "BTreeMap<String, serde_json::Value>")]
    pub environments: BTreeMap<String, ProjectFile>,
    /// The environment for which the file was read.
    #[serde(skip)]
    pub selected: Option<String>,
    /// The whole file as the user has written it, with all environments.
    #[serde(skip)]
    pub written: toml::Table,
    pub logins: Option<Vec<Login>>,
    pub queues: Option<Vec<Queue>>,
    pub schedules: Option<Vec<Schedule>>,
    #[serde(skip_serializing)]
    pub build: Build,
    #[serde(deserialize_with = "assets", skip_serializing)]
    pub assets: Option<AssetSettings>,
    pub limits: Limits,
    pub scaling: Scaling,
    pub storage: Storage,
    pub backup: Backup,
}

/// It is read as users write it, and serialized as an Application has it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all(serialize = "camelCase", deserialize = "kebab-case"), default, deny_unknown_fields)]
pub struct Login {
    /// The path at and below which visitors need [the login](../guides/front-door.md#a-login). The default is `/`.
    #[serde(deserialize_with = "path_prefix")]
    path: Option<String>,
    /// A Secret whose key `auth` has lines of `htpasswd`.
    #[serde(deserialize_with = "object_name")]
    passwords: Option<String>,
    /// Or else an application that admits a request with the status 200.
    #[serde(deserialize_with = "object_name")]
    pub service: Option<String>,
    /// A path that is put before that of the request to the service.
    #[serde(deserialize_with = "path_prefix")]
    prefix: Option<String>,
    /// The visitor's headers that the service gets, beside `Authorization`, `Cookie`, `Accept` and `X-Forwarded-…`.
    request_headers: Vec<String>,
    /// The headers of the service's response that the application gets, such as `X-User`.
    response_headers: Vec<String>,
}

/// It is read as users write it, and serialized as an Application has it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all(serialize = "camelCase", deserialize = "kebab-case"), deny_unknown_fields)]
pub struct Queue {
    /// Required. See [Queues](queues.md).
    #[serde(deserialize_with = "label")]
    pub name: String,
    /// The path for deliveries. The default is `/.naru/queues/NAME`.
    #[serde(default, deserialize_with = "url_path")]
    path: Option<String>,
    /// The most deliveries in flight. The default is 16.
    max_concurrency: Option<NonZeroU16>,
    /// The most deliveries of a message. The default is 10.
    max_attempts: Option<NonZeroU16>,
    /// The handler's deadline. The default is `30s`.
    #[serde(default, deserialize_with = "timeout")]
    timeout: Option<String>,
}

/// It is read as users write it, and serialized as an Application has it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all(serialize = "camelCase", deserialize = "kebab-case"), deny_unknown_fields)]
pub struct Schedule {
    /// Required.
    #[serde(deserialize_with = "label")]
    pub name: String,
    /// Required, such as `0 3 * * *`. With six fields, seconds come first.
    #[serde(deserialize_with = "cron")]
    pub cron: String,
    /// A zone such as `Europe/Berlin`. The default is UTC.
    #[serde(default, deserialize_with = "time_zone")]
    time_zone: Option<String>,
    /// The path for the POST request. The default is `/.naru/schedules/NAME`.
    #[serde(default, deserialize_with = "url_path")]
    path: Option<String>,
    /// The request's body.
    body: Option<String>,
    /// The handler's deadline. The default is `30s`.
    #[serde(default, deserialize_with = "timeout")]
    timeout: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Build {
    /// The base image, with which the project runs as [a Linux server](projects.md#servers), or that of `engine = "workerd"`.
    #[serde(deserialize_with = "image")]
    pub base: Option<String>,
    /// A shell command that replaces the usual build.
    pub command: Option<String>,
    /// The `.wasm` file or Spin manifest to run. The default is the tool's own, or `app.wasm`.
    pub output: Option<String>,
    /// Glob patterns for `naru dev`.
    #[serde(deserialize_with = "patterns")]
    pub watch: Option<Vec<String>>,
    /// Whether JavaScript gets `Intl` and locales. By default, Naru guesses from the bundle.
    pub intl: Option<bool>,
    /// The Dockerfile to build.
    pub dockerfile: Option<String>,
    /// The directory from which the Dockerfile copies files.
    pub context: Option<String>,
    /// The Dockerfile's stage.
    pub target: Option<String>,
    /// The Dockerfile's `ARG`s. They stay readable in the image, so put no secrets there.
    #[serde(deserialize_with = "variables")]
    pub args: BTreeMap<String, String>,
}

impl Build {
    /// Whether it has a key that only the build of a Dockerfile uses.
    pub fn is_for_dockerfile(&self) -> bool {
        self.dockerfile.is_some() || self.context.is_some() || self.target.is_some() || !self.args.is_empty()
    }
}

#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct AssetSettings {
    /// Static files, which are served before the program gets a request. The short form is `assets = "public"`.
    pub directory: Option<String>,
    /// The response for a missing file: `404-page` (only for sites; the default with a `404.html`), `single-page-application` (the
    /// default for other sites that npm builds) or `none`.
    #[serde(deserialize_with = "fallback")]
    pub fallback: Option<String>,
    /// Whether the program gets every request, even for a file.
    pub handler_first: Option<bool>,
    /// The path at which a site is served, such as `/shop/`. By default, its `index.html` decides.
    #[serde(deserialize_with = "asset_base")]
    pub base: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct Limits {
    /// A pod's memory, such as `128Mi`.
    #[serde(deserialize_with = "size")]
    pub memory: Option<String>,
    /// A pod's cores, such as `500m`.
    #[serde(deserialize_with = "cores")]
    pub cpu: Option<String>,
    /// The time in which a WebAssembly guest must begin a response.
    #[serde(deserialize_with = "timeout")]
    pub request_timeout: Option<String>,
    /// The largest request body of a public application, such as `10Mi`.
    #[serde(deserialize_with = "body_size")]
    pub body_size: Option<String>,
    /// The rate of [each client](gateways.md#limits-for-clients), such as `20/s`, `600/m` or `1000/h`.
    #[serde(deserialize_with = "rate")]
    pub requests_per_client: Option<String>,
    /// The requests in flight and WebSockets of each client.
    pub connections_per_client: Option<NonZeroU16>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct Scaling {
    /// The number of pods, or their minimum with `max-replicas`.
    pub replicas: Option<NonZeroU16>,
    /// The autoscaler's target for requests in flight per pod. The default is 10.
    pub target_requests: Option<NonZeroU16>,
    /// The time without requests before [idling](deploying.md#replicas-and-idling), such as `5m`.
    #[serde(deserialize_with = "idle_timeout")]
    pub idle_timeout: Option<String>,
    /// Whether an idle application's pods are deleted.
    pub scale_to_zero: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// The claim's size. The default is `1Gi`. Flag: `--storage`.
    #[serde(deserialize_with = "size")]
    pub size: Option<String>,
    /// Directories to keep, beside each `VOLUME`. Flag: `--storage-path`.
    #[serde(deserialize_with = "directories")]
    pub paths: Option<Vec<String>>,
    /// `false` adds nothing to the claim, so [files are lost](deploying.md#data). Flag: `--no-storage`.
    pub enabled: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// A command whose output is [the volume's backup](../guides/volumes.md). No shell runs it.
    #[serde(deserialize_with = "command_line")]
    #[schemars(with = "Option<String>")]
    pub dump: Option<Vec<String>>,
    /// Whether the volume's files are copied instead, which stops the application each time.
    pub copy: Option<bool>,
}

impl ProjectFile {
    /// The file in `dir`, if there is one, with the settings of `environment`.
    pub fn read(dir: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let tree = Tree::new(dir);
        tree.check_names(&[FILE_NAME])?;
        let path = tree.path(FILE_NAME);
        let text = match read_text(&path) {
            Err(ReadError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let file = Self::parse(&text).map_err(|error| anyhow!("{}, {error}", path.display()))?;
        let file = Self { written: toml::from_str(&text)?, selected: environment.map(String::from), ..file };
        if environment.is_none() { Ok(Some(file)) } else { file.over(toml::Table::new()).map(Some) }
    }

    /// As [`Self::read`], for a command that concerns one project.
    pub fn read_single(dir: &Path, environment: Option<&str>) -> anyhow::Result<Option<Self>> {
        let file = Self::read(dir, environment)?;
        if let Some(members) = file.as_ref().and_then(|file| file.members.as_ref()) {
            anyhow::bail!(
                "this project has the members {}: name one with --app, or go to its directory",
                members.join(", ")
            );
        }
        Ok(file)
    }

    /// The file on top of `defaults`. Tables are merged entry by entry.
    pub fn over(&self, defaults: toml::Table) -> anyhow::Result<Self> {
        let merged = self.table_over(defaults);
        let file: Self =
            merged.try_into().map_err(|error: toml::de::Error| anyhow!("{}", error.message()))?;
        Ok(Self { selected: self.selected.clone(), written: self.written.clone(), ..file })
    }

    /// The keys that apply to its environment, on top of `defaults`.
    pub fn table_over(&self, mut defaults: toml::Table) -> toml::Table {
        sections::merge(&mut defaults, sections::select(self.written.clone(), self.selected.as_deref()));
        defaults
    }

    /// The origin of the value at `keys`, in the section of its environment or at the top level. `None` if it is in neither.
    pub fn origin(&self, keys: &[&str]) -> Option<Origin> {
        Some(Origin::key(FILE_NAME, self.written_keys(keys)?.join(".")))
    }

    /// The place of the value at `keys`, in the file in `tree`.
    pub fn place(&self, tree: &Tree, keys: &[&str]) -> Place {
        let text = read_lossy(&tree.path(FILE_NAME));
        let offset = || {
            let document = DeTable::parse(&text).ok()?;
            let (mut table, mut offset) = (Some(document.get_ref()), None);
            for name in self.written_keys(keys)? {
                let (key, value) = table?.iter().find(|(key, _)| key.get_ref() == name)?;
                (table, offset) = (value.get_ref().as_table(), Some(key.span().start));
            }
            offset
        };
        Place { file: FILE_NAME.into(), line: offset().map(|offset| line_at(&text, offset)) }
    }

    fn written_keys<'a>(&'a self, keys: &[&'a str]) -> Option<Vec<&'a str>> {
        // `assets = "public"` is short for `assets.directory`.
        let short = (keys == ["assets", "directory"]).then_some(&keys[..1]);
        let prefixes = self.selected.iter().map(|name| vec!["environments", name]).chain([Vec::new()]);
        prefixes.into_iter().find_map(|prefix| {
            let has = |keys: &[&'a str], is_wanted: fn(&toml::Value) -> bool| {
                let keys = [&prefix[..], keys].concat();
                value_at(&self.written, &keys).is_some_and(is_wanted).then_some(keys)
            };
            has(keys, |_| true).or_else(|| has(short?, toml::Value::is_str))
        })
    }

    /// The runtime configurations of all environments. They have credentials, so no image may contain any of them.
    pub fn runtime_configs(&self) -> impl Iterator<Item = &str> {
        let top_level = self.written.get("runtime-config").and_then(toml::Value::as_str);
        let others = self.environments.values().filter_map(|section| section.runtime_config.as_deref());
        self.runtime_config.as_deref().into_iter().chain(top_level).chain(others)
    }

    /// Whether `[build]` says where the program is, or has a command that cannot be meant for the assets.
    pub fn describes_build(&self) -> bool {
        self.build.output.is_some() || (self.build.command.is_some() && self.assets.is_none())
    }

    /// # Errors
    /// The first mistake, as `line 3: …`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let file: Self = toml::from_str(text).map_err(|error: toml::de::Error| {
            let message = unknown_key(error.message()).unwrap_or_else(|| error.message().to_owned());
            let line = line_at(text, error.span().unwrap_or_default().start);
            format!("line {line}: {message}{}", pasted_text_hint(text, line))
        })?;
        file.check()?;
        if let Some(members) = &file.members {
            let keys = DeTable::parse(text)
                .map(|table| table.into_inner().into_iter().map(|(key, _)| key.into_inner()));
            if let Some(key) = keys.into_iter().flatten().find(|key| key != "members") {
                return Err(format!(
                    "`members`: a file with members has no other key: move `{key}` to a member's {FILE_NAME}"
                ));
            }
            if members.is_empty() {
                return Err("`members`: name at least one directory".into());
            }
        }
        for (name, section) in &file.environments {
            section.check_section(name).map_err(|reason| format!("[environments.{name}]: {reason}"))?;
        }
        Ok(file)
    }

    fn check_section(&self, name: &str) -> Result<(), String> {
        environment::label(name).map_err(|error| error.to_string())?;
        if self.name.is_some() || self.members.is_some() || !self.environments.is_empty() {
            return Err(
                "`name`, `members` and `environments` belong at the top level, since all environments share them".into(),
            );
        }
        self.check()
    }

    /// Refuses keys that exclude each other.
    fn check(&self) -> Result<(), String> {
        let Build { base, command, output, watch, .. } = &self.build;
        if self.image.is_some()
            && (base.is_some()
                || command.is_some()
                || output.is_some()
                || watch.is_some()
                || self.build.is_for_dockerfile())
        {
            return Err("[build]: a project with an `image` is not built: remove one of the two".into());
        }
        if self.image.is_some() && self.assets.is_some() {
            return Err("`assets`: no files can be added to an `image`: remove one of the two".into());
        }
        Ok(())
    }
}

/// The path that `output` under `[build]` names for the project in `dir`.
pub fn named_output(dir: &Path, file: Option<&ProjectFile>) -> Option<PathBuf> {
    Some(dir.join(file?.build.output.as_ref()?))
}

/// The directory of the assets that `naru.toml` names for the project in `dir`.
pub fn named_assets(dir: &Path, file: Option<&ProjectFile>) -> Option<PathBuf> {
    Some(dir.join(file?.assets.as_ref()?.directory.as_ref()?))
}

/// Rewrites serde's message about an unknown field, which lists that field and then the known ones in backticks.
fn unknown_key(message: &str) -> Option<String> {
    let mut names = message.strip_prefix("unknown field ")?.split('`').skip(1).step_by(2);
    let key = names.next()?;
    if let Some((_, remedy)) = UNSUPPORTED.iter().find(|(name, _)| *name == key) {
        return Some(format!("this version of Naru does not support `{key}`: {remedy}"));
    }
    if let Some(position) = position_of(key) {
        return Some(format!("the key `{key}` belongs {position}"));
    }
    let known: Vec<_> = names.collect();
    let nearest = known.iter().min_by_key(|name| edit_distance(key, name))?;
    Some(if edit_distance(key, nearest) <= key.len().div_ceil(2) {
        format!("unknown key `{key}`: did you mean `{nearest}`?")
    } else {
        format!("unknown key `{key}`: this table has {}", known.join(", "))
    })
}

/// Describes where a setting belongs in the file. `None` if there is no such setting.
fn position_of(key: &str) -> Option<String> {
    let file = serde_json::to_value(ProjectFile::default()).ok()?;
    if file.get(key).is_some() {
        return Some("at the top of the file, before any table".into());
    }
    let (name, _) = file.as_object()?.iter().find(|(_, table)| table.get(key).is_some())?;
    Some(format!("in the table [{name}]"))
}

/// A string, or an integer or a boolean as its text. A float is none, since `1.10` would become `1.1`.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        match toml::Value::deserialize(input)? {
            toml::Value::String(text) => Ok(Self(text)),
            toml::Value::Integer(number) => Ok(Self(number.to_string())),
            toml::Value::Boolean(value) => Ok(Self(value.to_string())),
            toml::Value::Table(_) => Err(D::Error::custom(
                "the value must be a string, not a table: the settings of an environment belong in [environments.NAME]",
            )),
            _ => Err(D::Error::custom("the value must be a string, in quotes")),
        }
    }
}

type Check = fn(&str) -> Result<String, String>;

fn one<'de, D: Deserializer<'de>, E: fmt::Display>(
    input: D,
    check: fn(&str) -> Result<String, E>,
) -> Result<Option<String>, D::Error> {
    let Text(text) = Text::deserialize(input)?;
    check(&text).map(Some).map_err(|reason| D::Error::custom(format!("{text:?}: {reason}")))
}

fn each<'de, D: Deserializer<'de>>(input: D, check: Check) -> Result<Option<Vec<String>>, D::Error> {
    let checked =
        |text: String| check(&text).map_err(|reason| D::Error::custom(format!("{text:?}: {reason}")));
    Vec::<String>::deserialize(input)?.into_iter().map(checked).collect::<Result<Vec<_>, _>>().map(Some)
}

/// Defines functions for `deserialize_with`, which takes no closure.
macro_rules! checked {
    ($($name:ident: $read:ident($check:expr) -> $value:ty;)*) => {$(
        fn $name<'de, D: Deserializer<'de>>(input: D) -> Result<Option<$value>, D::Error> {
            $read(input, $check)
        }
    )*};
}

checked! {
    name: one(|text| ApplicationName::new("default", text).map(|application| application.name)) -> String;
    image: one(|text| ImageName::parse(text).map(|_| text.to_owned())) -> String;
    not_blank: one(|text| if text.trim().is_empty() { Err("must not be empty") } else { Ok(text.to_owned()) }) -> String;
    object_name: one(checks::object_name) -> String;
    url_path: one(checks::url_path) -> String;
    asset_base: one(checks::asset_base) -> String;
    size: one(checks::size) -> String;
    body_size: one(|text| parse_body_size(text).map(|_| text.to_owned()).ok_or_else(|| format!("must be {BODY_SIZE_FORMAT}"))) -> String;
    rate: one(|text| parse_rate(text).map(|_| text.to_owned()).ok_or_else(|| format!("must be {REQUESTS_FORMAT}"))) -> String;
    cores: one(checks::cores) -> String;
    timeout: one(checks::timeout) -> String;
    idle_timeout: one(checks::idle_timeout) -> String;
    time_zone: one(|text| check_schedule("* * * * *", Some(text)).map(|()| text.to_owned())) -> String;
    fallback: one(check_fallback) -> String;
    path_prefix: one(checks::path_prefix) -> String;
    hosts: each(checks::host) -> Vec<String>;
    host_names: each(checks::host_name) -> Vec<String>;
    queue_names: each(check_queue_name) -> Vec<String>;
    directories: each(checks::container_dir) -> Vec<String>;
    patterns: each(|text| glob::Pattern::new(text).map(|_| text.to_owned()).map_err(|error| error.msg.to_owned())) -> Vec<String>;
}

fn check_fallback(text: &str) -> Result<String, String> {
    let is_known = text == "none" || Fallback::named(text).is_some();
    is_known
        .then(|| text.to_owned())
        .ok_or_else(|| "must be single-page-application, 404-page or none".into())
}

/// Reads a table, or only its directory. An untagged enum would hide the mistakes in the table.
fn assets<'de, D: Deserializer<'de>>(input: D) -> Result<Option<AssetSettings>, D::Error> {
    struct AssetsVisitor;

    impl<'de> Visitor<'de> for AssetsVisitor {
        type Value = AssetSettings;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a directory, or a table")
        }

        fn visit_str<E: serde::de::Error>(self, directory: &str) -> Result<AssetSettings, E> {
            Ok(AssetSettings { directory: Some(directory.into()), ..AssetSettings::default() })
        }

        fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<AssetSettings, A::Error> {
            AssetSettings::deserialize(MapAccessDeserializer::new(table))
        }
    }

    input.deserialize_any(AssetsVisitor).map(Some)
}

fn label<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    let check: Check = |text| {
        let reason = || "must have up to 63 lower-case letters, digits and inner '-'".into();
        is_dns1123_label(text).then(|| text.to_owned()).ok_or_else(reason)
    };
    one(input, check).map(Option::unwrap_or_default)
}

fn check_queue_name(text: &str) -> Result<String, String> {
    let reason = || {
        "must be APPLICATION.QUEUE or QUEUE, each with up to 63 lower-case letters, digits and inner '-'"
            .into()
    };
    (is_dns1123_label(text) || send_to::split(text).is_some()).then(|| text.to_owned()).ok_or_else(reason)
}

/// An Application has each Queue by the name that guests use. The deployment adds the owner to a Queue that lacks it.
#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
fn by_name<S: Serializer>(names: &Option<Vec<String>>, output: S) -> Result<S::Ok, S::Error> {
    let queues =
        names.as_ref().map(|names| names.iter().map(|name| (name, name)).collect::<BTreeMap<_, _>>());
    queues.serialize(output)
}

fn command_line<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Vec<String>>, D::Error> {
    shell::split(&String::deserialize(input)?).map(Some).map_err(D::Error::custom)
}

fn cron<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    one(input, |text| check_schedule(text, None).map(|()| text.to_owned())).map(Option::unwrap_or_default)
}

fn variables<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, String>, D::Error> {
    let variables = BTreeMap::<String, Text>::deserialize(input)?;
    Ok(variables.into_iter().map(|(name, Text(value))| (name, value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_inherits_all_but_hosts_and_outside_stores() {
        let text = "hosts = ['a.example']\nruntime-config = 'live.toml'\nbuild.command = 'make'\nenv = { A = 1, B = 1 }\n\
                    [environments.qa]\nimage = 'web:v1'\nenv.B = 2";
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
        let file = ProjectFile::read(dir.path(), Some("qa")).unwrap().unwrap();
        assert_eq!(file.runtime_configs().collect::<Vec<_>>(), ["live.toml"]);
        assert_eq!((file.hosts, file.runtime_config, file.build.command), (None, None, None));
        assert_eq!(file.env.into_values().collect::<Vec<_>>(), ["1", "2"]);
    }

    #[test]
    fn a_mistake_is_named_with_its_line_and_a_remedy() {
        for (text, expected) in [
            ("name = 'a'\nhost = ['a.example']", "line 2: unknown key `host`: did you mean `hosts`?"),
            (
                "[limits]\n\nrequest_timeout = '1s'",
                "line 3: unknown key `request_timeout`: did you mean `request-timeout`?",
            ),
            ("[limits]\nzzz = 1", "line 2: unknown key `zzz`: this table has memory, cpu, request-timeout"),
            ("secrets = []", "line 1: this version of Naru does not support `secrets`: keep"),
            ("[assets]\n\nfallback = 'spa'", "line 3: \"spa\": must be single-page-application"),
            ("[assets]\ndirectry = 'a'", "line 2: unknown key `directry`: did you mean `directory`?"),
            ("image = 'web:v1'\nassets = 'dist'", "`assets`: no files can be added to an `image`"),
            ("[[schedules]]\nname = 'a'\ncron = '3 * * *'", "line 3: \"3 * * *\": "),
            (
                "[[queues]]\nname = 'a'\nmaxAttempts = 3",
                "line 3: unknown key `maxAttempts`: did you mean `max-attempts`?",
            ),
            ("[limits]\nrequests-per-client = 5", "line 2: \"5\": must be a number above zero per second"),
            ("[limits]\nmemory = 128", "line 2: \"128\": must be a size of at least 1M"),
            ("hosts = ['https://a.example']", "line 1: \"https://a.example\": must be a DNS name"),
            ("[env]\nA = 1\nB = 1.10", "line 3: the value must be a string"),
            (
                "[env.staging]\nA = 1",
                "line 1: the value must be a string, not a table: the settings of an environment",
            ),
            ("[environments.qa]\nhost = []", "line 2: unknown key `host`: did you mean `hosts`?"),
            ("[environments.qa]\nname = 'a'", "[environments.qa]: `name`, `members` and"),
            ("name = 'My Shop'", "line 1: \"My Shop\": a name begins with a letter"),
            (
                "expose = 'internal'",
                "line 1: unknown variant `internal`, expected one of `public`, `private`, `tcp`, `none`",
            ),
            ("image = 'web:v1'\nbuild.command = 'make'", "[build]: a project with an `image` is not built"),
        ] {
            let error = ProjectFile::parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
