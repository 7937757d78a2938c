//! Keeps the table in step with the API's schema, and the reference page in step with the table.

use std::{fs, path::PathBuf};

use schemars::generate::SchemaSettings;
use serde_json::Value;

use crate::{
    rule::{ObjectRules, Rule},
    table::{POD_SPEC, RESOURCES, SERVICE_SPEC},
};

const HEAD: &str = "\
# The tenant profile

<!-- Generated from model/tenant-profile/src/table.rs by `NARU_UPDATE_DOCS=1 cargo test -p naru-tenant-profile`. Do not edit. -->

A tenant may write the resources and set the fields on this page, and no others. [Tenants](../concepts/tenants.md#the-profile) says how
this is enforced, and which fields a pod must have.

## Resources

The user needs a role that allows the write, too.
";

const FIELDS_HEAD: &str = "
## Fields of pods, Services and claims

The rule of a list applies to each item. A field that must not be set may be `false`, 0, an empty string or an empty list.

| type | fields | rule |
| --- | --- | --- |";

fn assert_decided(rules: &ObjectRules, schema: &Value, path: &str) {
    let properties = schema["properties"].as_object().unwrap_or_else(|| panic!("{path} has no fields"));
    for name in properties.keys() {
        let decisions = rules.rules().filter(|(listed, _)| *listed == name.as_str()).count();
        assert_eq!(decisions, 1, "{path}.{name} needs one decision in the rules for {}", rules.name);
    }
    for (name, rule) in rules.rules() {
        let path = format!("{path}.{name}");
        let mut field = properties.get(name).unwrap_or_else(|| panic!("the API has no {path}"));
        while let Some(inner) = field.get("items").or_else(|| field.get("additionalProperties")) {
            field = inner;
        }
        match rule {
            Rule::Object(inner) => assert_decided(inner, field, &path),
            Rule::Refused => (),
            _ => assert!(field.get("properties").is_none(), "each field of {path} needs a decision"),
        }
    }
}

#[test]
fn each_field_in_the_schema_of_the_api_has_a_decision() {
    let mut generator = SchemaSettings::default().with(|it| it.inline_subschemas = true).into_generator();
    for rules in [&POD_SPEC, &SERVICE_SPEC] {
        let name = format!("io.k8s.api.core.v1.{}", rules.name);
        naru_model::schemas::add(&name, &mut generator);
        assert_decided(rules, &generator.definitions()[&name], rules.name);
    }
}

/// Adds the rows of a type, and then those of the types in it, unless `lines` has them.
fn add_rows(rules: &ObjectRules, lines: &mut Vec<String>) {
    for (names, rule) in rules.fields {
        let names = names.split_whitespace().collect::<Vec<_>>().join("`, `");
        let row = format!("| {} | `{names}` | {rule} |", rules.name);
        if !lines.contains(&row) {
            lines.push(row);
        }
    }
    for (_, rule) in rules.fields {
        if let Rule::Object(inner) = rule {
            add_rows(inner, lines);
        }
    }
}

#[test]
fn the_reference_page_is_generated_from_the_table() {
    let mut lines = vec![HEAD.to_owned()];
    lines.extend(RESOURCES.iter().map(|resource| format!("- `{resource}`")));
    lines.push(FIELDS_HEAD.to_owned());
    add_rows(&SERVICE_SPEC, &mut lines);
    add_rows(&POD_SPEC, &mut lines);
    let page = lines.join("\n") + "\n";
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let path = PathBuf::from(package).join("../../docs/reference/tenant-profile.md");
    if std::env::var_os("NARU_UPDATE_DOCS").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(fs::read_to_string(path).unwrap() == page, "run this test with NARU_UPDATE_DOCS=1");
}
