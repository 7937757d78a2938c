//! A client of MySQL and MariaDB, and Spin's interfaces to it.
//!
//! It uses the packets of `mysql_common`. Some of that crate's parsers panic on malformed input: those of versions,
//! public keys and values. They never see a server's bytes.
//!
//! Not here: `LOAD DATA LOCAL`, with which a server could request any file of the node.

mod address;
mod capability;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod login;
mod session;
mod statement;
#[cfg(test)]
mod tests;
mod values;
mod wire;

pub use address::MysqlAddress;
pub use capability::Mysql;
pub use session::MysqlSession;
