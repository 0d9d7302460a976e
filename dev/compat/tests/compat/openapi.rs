//! The HTTP API v1 of the releases is still in `server/openapi.json`, which a test of the server compares with its routes.
//!
//! `fixtures/openapi.txt` is the [`Outline`] of the released document.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The facts about each operation and schema, as words. A field or a parameter is `NAME:TYPE`, or `NAME?:TYPE` if it is
/// optional. A schema's subject starts with `request` or `response`.
struct Outline<'a> {
    document: &'a Value,
    facts: BTreeMap<String, BTreeSet<String>>,
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_else(|| panic!("expected a string in openapi.json, found {string}"))
}

fn field(name: &str, is_required: bool, kind: &str) -> String {
    format!("{name}{}:{kind}", if is_required { "" } else { "?" })
}

impl<'a> Outline<'a> {
    fn of(document: &'a Value) -> Self {
        let mut outline = Self { document, facts: BTreeMap::new() };
        for (path, methods) in entries(&document["paths"]) {
            for (method, operation) in entries(methods) {
                outline.operation(&format!("{} {path}", method.to_uppercase()), operation);
            }
        }
        outline
    }

    fn add(&mut self, side: &str, subject: &str, fact: String) {
        self.facts.entry(format!("{side} {subject}")).or_default().insert(fact);
    }

    fn operation(&mut self, route: &str, operation: &Value) {
        if elements(&operation["security"]).iter().any(|schemes| entries(schemes).count() == 0) {
            self.add("request", route, "anonymous".to_owned());
        }
        for parameter in elements(&operation["parameters"]) {
            let name = format!("{}.{}", text(&parameter["in"]), text(&parameter["name"]));
            let kind = self.kind("request", &name, &parameter["schema"]);
            self.add("request", route, field(&name, parameter["required"] == true, &kind));
        }
        let body = &operation["requestBody"];
        for (media, content) in entries(&body["content"]) {
            let kind = self.kind("request", route, &content["schema"]);
            self.add("request", route, field(media, body["required"] == true, &kind));
        }
        // A request without parameters is recorded too, so that it cannot gain a required one.
        self.facts.entry(format!("request {route}")).or_default();
        for (status, response) in entries(&operation["responses"]) {
            if response["content"].is_null() {
                self.add("response", route, format!("{status}=empty"));
            }
            for (media, content) in entries(&response["content"]) {
                let body = format!("={media}:{}", self.kind("response", route, &content["schema"]));
                // Most responses are errors, so they are written as their status alone.
                let body = if body == "=application/problem+json:Problem" { "" } else { &body };
                self.add("response", route, format!("{status}{body}"));
            }
        }
    }

    /// The type of `schema`. Records the fields of an object as facts about `name`.
    fn kind(&mut self, side: &str, name: &str, schema: &Value) -> String {
        if let Some(reference) = schema["$ref"].as_str() {
            let name = reference.rsplit('/').next().unwrap();
            let kind = self.kind(side, name, &self.document["components"]["schemas"][name]);
            for variant in kind.split('|').filter(|variant| *variant != name) {
                self.add(side, name, variant.to_owned());
            }
            return name.to_owned();
        }
        for (key, property) in entries(&schema["properties"]) {
            let kind = self.kind(side, &format!("{name}.{key}"), property);
            self.add(
                side,
                name,
                field(key, elements(&schema["required"]).contains(&key.as_str().into()), &kind),
            );
        }
        let variants: Vec<String> = match schema {
            _ if schema["properties"].is_object() => vec![name.to_owned()],
            _ if schema["items"].is_object() => {
                vec![format!("[{}]", self.kind(side, name, &schema["items"]))]
            }
            _ if schema["enum"].is_array() => {
                elements(&schema["enum"]).iter().map(Value::to_string).collect()
            }
            _ if schema["type"].is_string() => vec![text(&schema["type"]).to_owned()],
            _ if schema["type"].is_array() => {
                elements(&schema["type"]).iter().map(|kind| text(kind).to_owned()).collect()
            }
            _ => elements(&schema["oneOf"]).iter().map(|variant| self.variant(side, name, variant)).collect(),
        };
        variants.join("|")
    }

    /// A variant that is an object is named after the value of its tag, even if it has a schema of its own.
    fn variant(&mut self, side: &str, name: &str, schema: &Value) -> String {
        let target = schema["$ref"].as_str().and_then(|reference| self.document.pointer(&reference[1..]));
        let schema = target.filter(|target| target["properties"].is_object()).unwrap_or(schema);
        let tag = entries(&schema["properties"]).find_map(|(_, property)| property["enum"][0].as_str());
        self.kind(side, &format!("{name}.{}", tag.unwrap_or_default()), schema)
    }
}

/// What a client of the released API would miss in `document`, or could not supply.
fn breaks(document: &Value) -> Vec<String> {
    let (outline, mut breaks) = (Outline::of(document), Vec::new());
    for line in include_str!("../../fixtures/openapi.txt").lines() {
        let (subject, released) = line.split_once(" =").unwrap();
        let released: BTreeSet<_> = released.split_whitespace().map(str::to_owned).collect();
        let Some(current) = outline.facts.get(subject) else {
            breaks.push(format!("{subject} is gone"));
            continue;
        };
        breaks.extend(released.difference(current).map(|fact| format!("{subject} has lost `{fact}`")));
        let is_required =
            |fact: &&String| subject.starts_with("request") && fact.contains(':') && !fact.contains("?:");
        breaks.extend(
            current
                .difference(&released)
                .filter(is_required)
                .map(|fact| format!("{subject} requires `{fact}`")),
        );
    }
    breaks
}

fn current() -> Value {
    serde_json::from_str(include_str!("../../../../server/openapi.json")).unwrap()
}

#[test]
fn the_released_api_is_still_there() {
    assert_eq!(breaks(&current()), [""; 0]);
}

#[test]
fn the_check_allows_only_additions() {
    // Where a value is set, or removed if it is `null`, and what the check must report.
    for (parent, key, value, report) in [
        ("/paths", "/v2/acquire", r#"{"post": {"responses": {"204": {}}}}"#, None),
        ("/components/schemas/Acquire/properties", "extra", r#"{"type": "string"}"#, None),
        ("/components/schemas/Lease/properties", "extra", r#"{"type": "string"}"#, None),
        ("/paths", "/healthz", "null", Some("GET /healthz is gone")),
        ("/paths/~1v1~1renew", "post", "null", Some("POST /v1/renew is gone")),
        ("/paths", "/v1/job/swap", "null", Some("POST /v1/job/swap is gone")),
        ("/components/schemas/Acquire/properties", "first_ttl_ms", "null", Some("lost `first_ttl_ms?:")),
        ("/paths/~1v1~1acquire/post", "parameters", "null", Some("lost `query.give_up?:")),
        ("/paths/~1v1~1renew/post/responses", "410", "null", Some("lost `410`")),
        ("/paths/~1v1~1locks/get/parameters/0", "name", r#""start""#, Some("lost `query.prefix?:string`")),
        (
            "/paths/~1v1~1info/get",
            "parameters",
            r#"[{"in": "query", "name": "a", "required": true}]"#,
            Some("requires `query.a"),
        ),
        ("/components/schemas/Claim/properties", "owner", "null", Some("lost `owner:string`")),
        (
            "/components/schemas/AcquiredHeld/properties/token",
            "type",
            r#""string""#,
            Some("lost `token:integer`"),
        ),
        ("/components/schemas/Code", "enum", r#"["invalid"]"#, Some(r#"lost `"busy"`"#)),
        ("/components/schemas/Acquire", "required", r#"["name", "key"]"#, Some("requires `key:")),
    ] {
        let mut document = current();
        let object = document.pointer_mut(parent).unwrap().as_object_mut().unwrap();
        match serde_json::from_str(value).unwrap() {
            Value::Null => object.remove(key),
            value => object.insert(key.to_owned(), value),
        };
        let breaks = breaks(&document).join("\n");
        assert!(
            report.map_or(breaks.is_empty(), |report| breaks.contains(report)),
            "{parent}/{key}: {breaks}"
        );
    }
}
