//! `wasi:config` and Spin's variables.
//!
//! A component of a Spin application has the variables that its manifest gives it. Any other has its environment, which a pod
//! fills from ConfigMaps and Secrets.
//!
//! Specifications:
//! - <https://github.com/WebAssembly/wasi-config>
//! - <https://spinframework.dev/v3/variables>

use std::sync::Arc;

use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, Program, SettingsError};
use naru_wasm_settings::{Secret, is_variable_name, variable_in};
use wasmtime::component::{ComponentType, Lower};

/// These interfaces differ only in their names.
const WASI_CONFIG: [&str; 4] = [
    "wasi:config/store@0.2.0-rc.1",
    "wasi:config/store@0.2.0-draft-2024-09-27",
    "wasi:config/store@0.2.0-draft",
    "wasi:config/runtime@0.2.0-draft",
];

/// Configuration values by name.
pub struct Config;

impl Capability for Config {
    type Container = ();
    type Instance = ();
    const IMPORTS: &[&str] =
        &["wasi:config/", "fermyon:spin/config", "fermyon:spin/variables", "spin:variables/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        let linker = &mut linkers.components;
        for name in WASI_CONFIG {
            let mut interface = linker.instance(name)?;
            interface.func_wrap("get", |store, (key,): (String,)| {
                Ok((Ok::<_, WasiError>(get(store.data(), &key)),))
            })?;
            interface
                .func_wrap("get-all", |store, (): ()| Ok((Ok::<_, WasiError>(get_all(store.data())),)))?;
        }
        linker.instance("fermyon:spin/config")?.func_wrap("get-config", |store, (key,): (String,)| {
            Ok((variable(store.data(), &key, FirstAbiError::InvalidKey, FirstAbiError::Provider),))
        })?;
        let spin = |guest: &Guest, name: &str| {
            (variable(guest, name, SpinError::InvalidName, SpinError::Undefined),)
        };
        linker
            .instance("fermyon:spin/variables@2.0.0")?
            .func_wrap("get", move |store, (name,): (String,)| Ok(spin(store.data(), &name)))?;
        if linkers.is_concurrent {
            linker.instance("spin:variables/variables@3.0.0")?.func_wrap_concurrent(
                "get",
                move |accessor, (name,): (String,)| {
                    Box::pin(async move { Ok(accessor.with(|mut store| spin(store.get(), &name))) })
                },
            )?;
        }
        Ok(())
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

#[derive(ComponentType, Lower)]
#[component(variant)]
#[allow(dead_code, reason = "the interface has more cases than we return")]
enum WasiError {
    #[component(name = "upstream")]
    Upstream(String),
    #[component(name = "io")]
    Io(String),
}

#[derive(ComponentType, Lower)]
#[component(variant)]
#[allow(dead_code, reason = "the interface has more cases than we return")]
enum SpinError {
    #[component(name = "invalid-name")]
    InvalidName(String),
    #[component(name = "undefined")]
    Undefined(String),
    #[component(name = "provider")]
    Provider(String),
    #[component(name = "other")]
    Other(String),
}

#[derive(ComponentType, Lower)]
#[component(variant)]
#[allow(dead_code, reason = "the interface has more cases than we return")]
enum FirstAbiError {
    #[component(name = "provider")]
    Provider(String),
    #[component(name = "invalid-key")]
    InvalidKey(String),
    #[component(name = "invalid-schema")]
    InvalidSchema(String),
    #[component(name = "other")]
    Other(String),
}

fn get(guest: &Guest, key: &str) -> Option<String> {
    let Program { env, settings, .. } = &guest.environment().program;
    let value = match &settings.variables {
        Some(variables) => variables.get(key).map(Secret::expose),
        None => {
            let exact = env.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str());
            exact.or_else(|| variable_in(env, key))
        }
    };
    value.map(str::to_owned)
}

fn get_all(guest: &Guest) -> Vec<(String, String)> {
    let Program { env, settings, .. } = &guest.environment().program;
    match &settings.variables {
        Some(variables) => {
            variables.iter().map(|(name, value)| (name.clone(), value.expose().to_owned())).collect()
        }
        None => env.clone(),
    }
}

fn variable<E>(
    guest: &Guest,
    name: &str,
    invalid: fn(String) -> E,
    undefined: fn(String) -> E,
) -> Result<String, E> {
    if !is_variable_name(name) {
        return Err(invalid(format!(
            "\"{name:.100}\" is not a name of lower-case letters, digits and underscores"
        )));
    }
    get(guest, name).ok_or_else(|| undefined(format!("the component has no variable \"{name:.100}\"")))
}
