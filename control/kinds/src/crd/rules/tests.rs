use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use serde_json::json;

use super::{super::check_rules::check, *};

fn schema(spec: Json) -> Schema {
    let props: JSONSchemaProps =
        serde_json::from_value(json!({ "type": "object", "properties": { "spec": spec } }))
            .expect("a schema");
    Schema::build(&props).expect("it compiles")
}

fn ranged(rules: Json) -> Json {
    json!({
        "type": "object",
        "x-kubernetes-validations": rules,
        "properties": {
            "min": { "type": "integer" },
            "max": { "type": "integer" },
            "until": { "type": "string", "format": "date-time" },
            "ports": {
                "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                "items": { "type": "object", "properties": { "name": { "type": "string" }, "port": {
                    "type": "integer", "x-kubernetes-validations": [{ "rule": "self >= oldSelf", "message": "ports only grow" }] } } },
            },
        },
    })
}

fn broken(spec: &Json, object: Json, old: Option<Json>) -> Vec<String> {
    let schema = schema(spec.clone());
    let rules = Rules::compile(&schema).expect("it has rules");
    let mut errors = FieldErrors::default();
    let whole = |spec: Json| json!({ "metadata": { "name": "a" }, "spec": spec });
    rules.validate(&schema, &whole(object), old.map(whole).as_ref(), &mut errors);
    errors.0.iter().map(ToString::to_string).collect()
}

#[test]
fn a_failed_validation_rule_reports_its_own_message_reason_and_path() {
    let spec = ranged(json!([
        { "rule": "self.min <= self.max" },
        { "rule": "self.max < 10", "message": "max is too large", "reason": "FieldValueForbidden", "fieldPath": "['max']" },
        { "rule": "!has(self.until) || self.until.getFullYear() > 2000", "messageExpression": "'not ' + string(self.until)" },
    ]));
    assert_eq!(broken(&spec, json!({ "min": 1, "max": 2 }), None), [] as [&str; 0]);
    assert_eq!(
        broken(&spec, json!({ "min": 12, "max": 11, "until": "1999-01-01T00:00:00Z" }), None),
        [
            "spec: Invalid value: failed rule: self.min <= self.max",
            "spec.max: Forbidden: max is too large",
            "spec: Invalid value: not 1999-01-01T00:00:00Z",
        ]
    );
    let absent = broken(&spec, json!({ "min": 1 }), None);
    assert_eq!(
        absent[0],
        r#"spec: Invalid value: "object": no such key: max evaluating rule: self.min <= self.max"#
    );
    // An unchanged value may still break the rule.
    assert_eq!(
        broken(&spec, json!({ "min": 3, "max": 2 }), Some(json!({ "min": 3, "max": 2 }))),
        [] as [&str; 0]
    );
}

#[test]
fn transition_rules_compare_with_the_old_value() {
    let spec = ranged(json!([{ "rule": "oldSelf.hasValue() || self.min == 0", "optionalOldSelf": true }]));
    let ports = |list: Json| json!({ "min": 0, "ports": list });
    let old = ports(json!([{ "name": "a", "port": 80 }, { "name": "b", "port": 1 }]));
    let new =
        ports(json!([{ "name": "b", "port": 2 }, { "name": "a", "port": 79 }, { "name": "c", "port": 0 }]));
    assert_eq!(broken(&spec, new.clone(), None), [] as [&str; 0]);
    assert_eq!(broken(&spec, new, Some(old)), ["spec.ports[1].port: Invalid value: 79: ports only grow"]);
    assert_eq!(broken(&spec, json!({ "min": 1 }), None).len(), 1);
}

/// A schema for objects with a `note` and a `list`, whose items must be "a".
fn only_a(list_kind: &str) -> Json {
    let items = json!({ "type": "string", "x-kubernetes-validations": [{ "rule": "self == 'a'", "message": "only a" }] });
    json!({ "type": "object", "properties": {
        "note": { "type": "string" },
        "list": { "type": "array", "x-kubernetes-list-type": list_kind, "items": items },
    } })
}

#[test]
fn errors_in_unchanged_atomic_lists_and_sets_are_ignored() {
    for kind in ["atomic", "set"] {
        let spec = only_a(kind);
        let old = json!({ "note": "x", "list": ["b"] });
        assert_eq!(
            broken(&spec, json!({ "note": "y", "list": ["b"] }), Some(old.clone())),
            [] as [&str; 0],
            "{kind}"
        );
        let refused = [r#"spec.list[0]: Invalid value: "b": only a"#];
        assert_eq!(broken(&spec, json!({ "note": "x", "list": ["b", "a"] }), Some(old)), refused, "{kind}");
        assert_eq!(broken(&spec, json!({ "list": ["b"] }), None), refused, "{kind}");
    }
}

#[test]
fn errors_below_unchanged_list_items_are_ignored() {
    let spec = json!({ "type": "object", "properties": { "outer": { "type": "array", "items": only_a("atomic") } } });
    let outer = |note: &str| json!({ "outer": [{ "list": ["a"] }, { "note": note, "list": ["b"] }] });
    assert_eq!(broken(&spec, outer("x"), Some(outer("x"))), [] as [&str; 0]);
    // The inner list is unchanged, but its old item cannot be identified.
    assert_eq!(
        broken(&spec, outer("y"), Some(outer("x"))),
        [r#"spec.outer[1].list[0]: Invalid value: "b": only a"#]
    );
}

#[test]
fn errors_in_unchanged_items_of_map_lists_are_ignored() {
    let spec = json!({
        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "x-kubernetes-validations": [{ "rule": "self.size() < 2", "message": "too many" }],
        "items": { "type": "object", "properties": { "name": { "type": "string" }, "size": {
            "type": "integer", "x-kubernetes-validations": [{ "rule": "self > 0", "message": "too small" }] } } },
    });
    let (one, other) = (json!({ "name": "a", "size": 0 }), json!({ "name": "b", "size": -1 }));
    let old = json!([one, other]);
    assert_eq!(broken(&spec, json!([other, one]), Some(old.clone())), [] as [&str; 0]);
    assert_eq!(
        broken(&spec, json!([{ "name": "b", "size": -2 }, one]), Some(old)),
        ["spec: Invalid value: too many", "spec[0].size: Invalid value: -2: too small"]
    );
}

#[test]
fn null_fields_count_as_absent_in_rules() {
    let texts =
        json!({ "type": "string", "nullable": true, "x-kubernetes-validations": [{ "rule": "self != ''" }] });
    let spec = json!({
        "type": "object",
        "properties": { "p": texts, "map": { "type": "object", "additionalProperties": texts } },
        "x-kubernetes-validations": [
            { "rule": "!has(self.p) || self.p.startsWith('a')", "message": "p is wrong" },
            { "rule": "!has(self.map) || 'x' in self.map", "message": "x is missing" },
        ],
    });
    assert_eq!(broken(&spec, json!({ "p": null, "map": { "x": null } }), None), [] as [&str; 0]);
    assert_eq!(broken(&spec, json!({ "p": "b", "map": null }), None), ["spec: Invalid value: p is wrong"]);
}

#[test]
fn rules_compare_and_join_set_and_map_lists_without_order() {
    let set = json!({ "type": "array", "x-kubernetes-list-type": "set", "items": { "type": "string" } });
    let map = json!({
        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
        "items": { "type": "object", "properties": { "k": { "type": "string" }, "v": { "type": "string" } } },
    });
    let rules = [
        "self.sets[0] == self.sets[1]",
        "self.sets[0] == ['c', 'b', 'a'] && self.sets[0] != ['c', 'b', 'd'] && self.sets[0] != ['a', 'a', 'b']",
        "self.sets[0] + ['c', 'd'] == ['a', 'b', 'c', 'd'] && size(self.sets[0] + self.sets[1]) == 3",
        "self.maps[0] == self.maps[1] && self.maps[0] != self.maps[2]",
        "self.maps[0] + self.maps[2] == self.maps[2] && self.maps[2] + self.maps[0] == self.maps[0]",
        "self.maps[0] == [self.maps[0][1], self.maps[0][0]]",
    ];
    let spec = json!({
        "type": "object",
        "properties": { "sets": { "type": "array", "items": set }, "maps": { "type": "array", "items": map } },
        "x-kubernetes-validations": rules.map(|rule| json!({ "rule": rule })),
    });
    let entry = |key: &str, value: &str| json!({ "k": key, "v": value });
    let object = json!({
        "sets": [["a", "b", "c"], ["a", "c", "b"]],
        "maps": [
            [entry("a", "1"), entry("b", "2")],
            [entry("b", "2"), entry("a", "1")],
            [entry("b", "3"), entry("a", "1")],
        ],
    });
    assert_eq!(broken(&spec, object, None), [] as [&str; 0]);
}

fn problems(rules: Json) -> Vec<String> {
    let mut errors = FieldErrors::default();
    check(&schema(ranged(rules)), &Path::new("schema"), &mut errors);
    let place = "schema.properties[spec].x-kubernetes-validations";
    errors.0.iter().map(|error| error.to_string().replace(place, "rules")).collect()
}

#[test]
fn invalid_validation_rules_are_refused() {
    let texts = problems(json!([
        { "rule": "self.mni > 0" },
        { "rule": "self.min", "reason": "FieldValueInvalid" },
        { "rule": "self.min > 0", "optionalOldSelf": true },
    ]));
    assert_eq!(texts.len(), 3, "{texts:?}");
    assert!(
        texts[0].starts_with(
            r#"rules[0].rule: Invalid value: {"Rule":"self.mni \u003e 0","Message":"","MessageExpression":"","Reason":null,"FieldPath":"","OptionalOldSelf":null}: compilation failed: ERROR: <input>:1:5: undefined field 'mni'"#
        ),
        "{}",
        texts[0]
    );
    assert!(texts[1].ends_with(
        r#""Reason":"FieldValueInvalid","FieldPath":"","OptionalOldSelf":null}: cel expression must evaluate to a bool"#
    ));
    assert_eq!(
        texts[2],
        "rules[2].optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule"
    );
}

#[test]
fn malformed_rules_are_reported_before_compile_errors() {
    let texts = problems(json!([
        { "rule": "self.mni > 0" },
        { "rule": "" },
        { "rule": "true", "message": " ", "messageExpression": " " },
        { "rule": "true", "message": "a\nb" },
        { "rule": "true", "reason": "Because", "fieldPath": ".nowhere" },
    ]));
    assert_eq!(
        texts,
        [
            "rules[1].rule: Required value: rule is not specified",
            r#"rules[2].message: Invalid value: " ": must be non-empty if specified"#,
            "rules[2].messageExpression: Required value: messageExpression must be non-empty if specified",
            r#"rules[3].message: Invalid value: "a\nb": must not contain line breaks"#,
            r#"rules[4].reason: Unsupported value: "Because": supported values: "FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired""#,
            r#"rules[4].fieldPath: Invalid value: ".nowhere": must be a valid path"#,
        ]
    );
}

#[test]
fn a_rule_over_its_cost_limit_is_stopped() {
    let ten = "[1,2,3,4,5,6,7,8,9,10]";
    let rule = format!(
        "{ten}.all(a, {ten}.all(b, {ten}.all(c, {ten}.all(d, {ten}.all(e, {ten}.all(f, {ten}.all(g, true)))))))"
    );
    let errors = broken(&ranged(json!([{ "rule": rule, "message": "slow" }])), json!({ "min": 1 }), None);
    assert_eq!(
        errors,
        [
            r#"spec: Invalid value: "object": 'operation cancelled: actual cost limit exceeded': no further validation rules will be run due to call cost exceeds limit for rule: slow"#,
        ]
    );
}
