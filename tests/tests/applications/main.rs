//! Applications that were built with the SDKs of Spin and wasmCloud, and the capabilities that they use.

mod assets;
mod blobs;
mod calls;
mod cluster_store;
mod components;
mod console_page;
mod data_store;
mod databases;
mod deliveries;
mod deploy;
mod dev;
mod documentation;
mod interpreters;
mod javascript_interpreter;
mod javascript_projects;
mod key_value;
mod legacy;
mod missing_imports;
mod python_projects;
mod replicated_sqlite;
mod requests;
mod sample;
mod spin;
mod team;
mod tenants;
mod workers;
