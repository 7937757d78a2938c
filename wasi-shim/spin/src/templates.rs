//! Expands templates such as `https://{{ host }}/x`.

use std::{cell::Cell, collections::BTreeMap};

use naru_wasm_settings::{is_injected, variable_in};

use crate::locked::Variable;

/// The most bytes that variables may add to all templates of an application.
const MAX_EXPANSION: usize = 8 << 20;
/// The most missing variables that an error names.
const MAX_NAMED: usize = 50;

/// The names of the variables that a template uses.
pub fn names_in(template: &str) -> impl Iterator<Item = &str> {
    template.split("{{").skip(1).filter_map(|rest| Some(rest.split_once("}}")?.0.trim()))
}

/// The variables of an application, with their values from a container's environment.
pub struct Variables<'a> {
    values: BTreeMap<&'a str, Option<&'a str>>,
    declared: &'a BTreeMap<String, Variable>,
    budget: Cell<usize>,
}

impl<'a> Variables<'a> {
    pub fn new(declared: &'a BTreeMap<String, Variable>, env: &'a [(String, String)]) -> Self {
        let values = declared
            .iter()
            .map(|(name, variable)| (name.as_str(), variable_in(env, name).or(variable.default.as_deref())));
        Self { values: values.collect(), declared, budget: Cell::new(MAX_EXPANSION) }
    }

    /// Fails if any required variable has no value.
    pub fn check_required(&self) -> Result<(), String> {
        self.values.keys().try_for_each(|name| self.get(name).map(drop))
    }

    pub fn expand(&self, template: &str) -> Result<String, String> {
        let (mut expanded, mut rest) = (String::new(), template);
        while let Some((before, after)) = rest.split_once("{{") {
            let (name, after) = after.split_once("}}").ok_or("a template has {{ without }}")?;
            let value = self.get(name.trim())?;
            let budget = self.budget.get().checked_sub(value.len());
            self.budget.set(
                budget.ok_or_else(|| format!("its templates expand to more than {MAX_EXPANSION} bytes"))?,
            );
            expanded.extend([before, value]);
            rest = after;
        }
        Ok(expanded + rest)
    }

    fn get(&self, name: &str) -> Result<&str, String> {
        let value = self
            .values
            .get(name)
            .ok_or_else(|| format!("a template uses the undeclared variable \"{name}\""))?;
        value.ok_or_else(|| self.missing())
    }

    /// The error that names all required variables without a value, each with its flag.
    fn missing(&self) -> String {
        let missing = self.declared.iter().filter(|(name, _)| self.values[name.as_str()].is_none());
        let flags = missing.take(MAX_NAMED).map(|(name, variable)| {
            let name = format!("{name:.100}").to_ascii_uppercase();
            let prefix = if is_injected(&name, "") { "SPIN_VARIABLE_" } else { "" };
            format!("--{} {prefix}{name}=VALUE", if variable.secret { "secret" } else { "env" })
        });
        format!(
            "required variables have no value: give `{}`, or set them in the env of a plain pod",
            flags.collect::<Vec<_>>().join(" ")
        )
    }
}
