//! The script interpreter that guests share. README.md lists the commands.
//!
//! Each SDK has its own types for an interface, so the commands of interfaces are macros.

mod databases;
mod key_value;

use std::{
    fmt::Debug,
    fs,
    str::FromStr,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

static REQUESTS: AtomicU32 = AtomicU32::new(0);

/// The `Debug` form of any error.
pub struct Error(String);

impl<E: Debug> From<E> for Error {
    fn from(error: E) -> Self {
        Self(format!("{error:?}"))
    }
}

pub type Result<T = String> = std::result::Result<T, Error>;

/// A request with a script.
pub struct Script {
    pub path: String,
    pub headers: Vec<(String, Vec<u8>)>,
    pub body: Vec<u8>,
}

impl Script {
    /// Runs all commands, and returns the response. `execute` runs those that need the guest's SDK.
    pub async fn run(self, mut execute: impl AsyncFnMut(&[&str]) -> Result) -> String {
        REQUESTS.fetch_add(1, Relaxed);
        let script = if self.body.is_empty() { &self.header("x-script").concat() } else { &self.body };
        let mut results = Vec::new();
        for line in String::from_utf8_lossy(script).lines() {
            let (is_required, line) = line.strip_prefix("must | ").map_or((false, line), |rest| (true, rest));
            let mut result = Ok(String::new());
            for line in repetitions(line) {
                let fields: Vec<String> = line.split(" | ").map(expand).collect();
                let command: Vec<&str> = fields.iter().map(String::as_str).collect();
                result = match self.execute(&command) {
                    Some(result) => result,
                    None => execute(&command).await,
                };
                if result.is_err() {
                    break;
                }
            }
            assert!(!is_required || result.is_ok(), "a required command has failed");
            results.push(result.unwrap_or_else(|error| format!("error: {}", error.0)).replace('\n', "\\n"));
        }
        results.join("\n")
    }

    fn header(&self, name: &str) -> Vec<Vec<u8>> {
        self.headers.iter().filter(|header| header.0 == name).map(|header| header.1.clone()).collect()
    }

    fn execute(&self, command: &[&str]) -> Option<Result> {
        Some(match *command {
            ["header", name] => Ok(Some(self.header(name)).filter(|values| !values.is_empty()).show()),
            ["path"] => Ok(self.path.clone()),
            ["env", name] => Ok(std::env::var(name).ok().show()),
            ["read", path] => show(fs::read(path)),
            ["write", path, text] => show(fs::write(path, text)),
            ["mkdir", path] => show(fs::create_dir(path)),
            ["remove", path] => show(fs::remove_file(path)),
            ["list", path] => show(list(path).map(sorted)),
            ["print", text] => Ok(println!("{text}").show()),
            ["requests"] => Ok(requests().show()),
            ["trap"] => panic!("the script traps"),
            _ => return None,
        })
    }
}

fn repetitions(line: &str) -> Vec<String> {
    let Some((count, command)) = line.strip_prefix("repeat | ").and_then(|rest| rest.split_once(" | "))
    else {
        return vec![line.to_owned()];
    };
    (0..count.parse().unwrap()).map(|index: u32| command.replace("{}", &index.show())).collect()
}

fn expand(field: &str) -> String {
    let length = field.strip_prefix('@').and_then(|length| length.parse().ok());
    length.map_or_else(|| field.to_owned(), |length| "x".repeat(length))
}

fn list(path: &str) -> std::io::Result<Vec<String>> {
    fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// The number of requests that this instance has begun.
pub fn requests() -> u32 {
    REQUESTS.load(Relaxed)
}

pub fn unknown<T>(command: &[&str]) -> Result<T> {
    Err(Error(format!("unknown command {command:?}")))
}

pub fn sorted(items: Vec<impl Show>) -> Vec<String> {
    let mut items: Vec<String> = items.iter().map(Show::show).collect();
    items.sort_unstable();
    items
}

pub fn owned(fields: &[&str]) -> Vec<String> {
    fields.iter().map(ToString::to_string).collect()
}

/// Parses items that are separated by commas. An empty one is `None`.
pub fn items<T: FromStr<Err: Debug>>(text: &str) -> Result<Vec<Option<T>>> {
    text.split(',').map(|item| Ok(if item.is_empty() { None } else { Some(item.parse()?) })).collect()
}

/// Parses one of the items that are separated by commas.
pub fn item<T: FromStr<Err: Debug>>(text: &str, index: usize) -> Result<T> {
    Ok(text.split(',').nth(index).ok_or("too few items")?.parse()?)
}

/// The `Debug` form of an enum's variant, without the name of the enum.
pub fn variant(value: &dyn Debug) -> String {
    let text = format!("{value:?}");
    text.split_once("::").map_or(&*text, |(_, variant)| variant).as_bytes().to_vec().show()
}

pub fn rows<T: Debug>(rows: impl IntoIterator<Item = Vec<T>>) -> String {
    let row = |row: Vec<T>| row.iter().map(|value| variant(value)).collect::<Vec<_>>().show();
    rows.into_iter().map(row).collect::<Vec<_>>().join(";")
}

pub fn show(result: std::result::Result<impl Show, impl Debug>) -> Result {
    Ok(result?.show())
}

/// The form of a value in a response.
pub trait Show {
    fn show(&self) -> String;
}

macro_rules! show_as_displayed {
    ($($type:ty),*) => {$(
        impl Show for $type {
            fn show(&self) -> String {
                self.to_string()
            }
        }
    )*};
}

show_as_displayed!(String, bool, u32, u64, i64);

impl Show for () {
    fn show(&self) -> String {
        "ok".to_owned()
    }
}

impl Show for Vec<u8> {
    fn show(&self) -> String {
        if self.len() > 4096 {
            format!("@{}", self.len())
        } else {
            String::from_utf8_lossy(self).into_owned()
        }
    }
}

impl<T: Show> Show for Vec<T> {
    fn show(&self) -> String {
        self.iter().map(Show::show).collect::<Vec<_>>().join(",")
    }
}

impl<T: Show> Show for Option<T> {
    fn show(&self) -> String {
        self.as_ref().map_or_else(|| "none".to_owned(), Show::show)
    }
}

impl<T: Show> Show for (String, T) {
    fn show(&self) -> String {
        format!("{}={}", self.0, self.1.show())
    }
}
