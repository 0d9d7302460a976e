//! Generates `openapi.json` from the annotations on the handlers and their types.
//!
//! What many routes share is added here: the statuses of the extractors and the engine, and the limits of the requests' fields.

use leasehold::job::RECORD_BYTES_MAX;
use leasehold::remote::wire::{BATCH_MAX, Costs, PAGE_MAX, Problem, WAIT_MAX, millis};
use leasehold::{CAPACITY_MAX, NAME_BYTES_MAX, OWNER_ID_BYTES_MAX, PAYLOAD_BYTES_MAX, TOKEN_END};
use leasehold_core::claim::OWNER_BYTES_MAX;
use serde_json::{Value, json};
use utoipa::OpenApi;

use crate::api::{
    acquire, admin, batch, check, follow, health, hold, info, jobs, locks, reservations, scrape,
};
use crate::queue::key::KEY_LENGTHS;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "leasehold",
        description = "Distributed locks with leases and fencing tokens. Durations are in milliseconds. The limits on the length \
                       of text count bytes of UTF-8. After a 503 or a timeout, repeat the same request.",
    ),
    paths(
        acquire::acquire, hold::renew, hold::release,
        reservations::reserve, reservations::extend, reservations::end, reservations::read,
        locks::list, follow::follow, check::check, info::info,
        admin::unlock, admin::remove,
        batch::join, batch::refresh, batch::leave, batch::watch,
        jobs::read, jobs::swap, jobs::list,
        health::alive, health::ready, scrape::metrics, super::openapi,
    ),
    components(schemas(Costs, Problem)),
    security(("bearer" = [])),
    tags(
        (name = "lock", description = "Acquire, renew and release locks."),
        (name = "reservation", description = "Keep a lock for a given time, without renewals."),
        (name = "read", description = "See holders and waiters."),
        (name = "admin", description = "End the claims of others."),
        (name = "engine", description = "The requests of the library's `leasehold://` engine."),
        (name = "operations", description = "Monitor the service."),
    ),
)]
struct Api;

/// The statuses of every route that takes a bearer token.
const ACCESS_STATUSES: &[(&str, &str)] = &[
    ("401", "The bearer token is missing or unknown."),
    ("403", "The caller lacks the right, or the name or the `Host` header is not allowed."),
];

/// The statuses of every route that takes a body.
const BODY_STATUSES: &[(&str, &str)] = &[
    ("408", "The body arrived too slowly."),
    ("413", "The body is too large."),
    ("415", "The body is not declared as `application/json`."),
];

/// The statuses of every route that takes input, and so asks the engine.
const ENGINE_STATUSES: &[(&str, &str)] = &[
    ("400", "The request is invalid, or the engine lacks the feature."),
    ("409", "The engine refused the request."),
    ("500", "The engine or the service has failed."),
    ("503", "The engine did not answer, or the service is stopping. Repeat the request."),
];

const LOAD_STATUSES: &[(&str, &str)] =
    &[("429", "The caller or the service has reached a limit. Retry later.")];

/// The routes that ask the engine and are never refused for load.
const NEVER_SHED: [&str; 4] = ["/v1/renew", "/v1/release", "/v1/batch/refresh", "/v1/batch/leave"];

/// The limits of a request's field or parameter.
fn limits(field: &str) -> Value {
    let text = |min: usize, max: usize, pattern: &str| json!({"minLength": min, "maxLength": max, "pattern": pattern});
    let printable = r"^[^\x00-\x1f\x7f-\x9f]*$";
    match field {
        "name" => text(1, NAME_BYTES_MAX, printable),
        "prefix" | "after" => text(0, NAME_BYTES_MAX, printable),
        "key" => text(*KEY_LENGTHS.start(), *KEY_LENGTHS.end(), "^[A-Za-z0-9_-]*$"),
        "id" => text(32, 32, "^[0-9a-fA-F]*$"),
        "owner" => text(0, OWNER_BYTES_MAX, r"^[^\x00]*$"),
        "payload" => text(0, PAYLOAD_BYTES_MAX, r"^[^\x00]*$"),
        "expected" | "new" => text(1, RECORD_BYTES_MAX, printable),
        "token" | "not_token" => json!({"maximum": TOKEN_END - 1}),
        "owner_id" => text(1, OWNER_ID_BYTES_MAX, printable),
        "ttl_ms" | "for_ms" => json!({"minimum": 1}),
        "wait_ms" => json!({"maximum": millis(WAIT_MAX)}),
        "limit" => json!({"minimum": 1, "maximum": PAGE_MAX}),
        "permits" | "of" | "capacity" | "weight" => json!({"minimum": 1, "maximum": CAPACITY_MAX}),
        "claims" => json!({"maxItems": BATCH_MAX}),
        _ => json!({}),
    }
}

/// Iterates over the members of a JSON object. Yields nothing for any other value.
fn members(value: Option<&mut Value>) -> impl Iterator<Item = (&String, &mut Value)> {
    value.and_then(Value::as_object_mut).into_iter().flatten()
}

fn add_limits(field: &str, schema: &mut Value) {
    for (keyword, value) in members(Some(&mut limits(field))) {
        schema[keyword] = value.take();
    }
}

/// Adds the limits to the fields of a request's schema. Such a schema is recognized by `additionalProperties: false`, because
/// only requests reject unknown fields.
fn limit_request(schema: &mut Value) {
    if schema.get("additionalProperties") != Some(&json!(false)) {
        return;
    }
    for (field, schema) in members(schema.get_mut("properties")) {
        add_limits(field, schema);
        schema.get_mut("items").into_iter().for_each(limit_request);
    }
}

fn complete_operation(path: &str, operation: &mut Value) {
    let has = |key| operation.get(key).is_some();
    let takes_input = has("requestBody") || has("parameters");
    let shared = [
        (!has("security"), ACCESS_STATUSES),
        (has("requestBody"), BODY_STATUSES),
        (takes_input, ENGINE_STATUSES),
        (takes_input && !NEVER_SHED.contains(&path), LOAD_STATUSES),
    ];
    let responses = operation["responses"].as_object_mut().unwrap();
    for (status, description) in
        shared.into_iter().filter(|(applies, _)| *applies).flat_map(|(_, statuses)| statuses)
    {
        responses.entry(*status).or_insert_with(|| json!({"description": description}));
    }
    for (_, response) in responses.iter_mut().filter(|(status, _)| status.as_str() >= "400") {
        response["content"] =
            json!({"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}});
    }
    for parameter in operation.get_mut("parameters").and_then(Value::as_array_mut).into_iter().flatten() {
        let field = parameter["name"].as_str().unwrap().to_owned();
        add_limits(&field, &mut parameter["schema"]);
    }
}

/// Adds the extra fields of [`Description`](leasehold::remote::wire::Description) to the schema `Info`. Giving `Description` its
/// own schema would rename the response's type in generated clients.
fn complete_info(properties: &mut Value) {
    let costs = json!({"$ref": "#/components/schemas/Costs"});
    properties["route_costs"] = json!({"type": "array", "items": costs, "description": "The costs of each of `routes`, in the same order."});
    properties["costs"] = costs;
    properties["costs"]["description"] = "The costs of `engine`.".into();
}

/// Gives each variant of a tagged union a schema of its own, such as `AcquiredHeld`, and declares the tag as the discriminator.
/// Generators of clients need both to name the variants' types, and to choose the right one for an answer.
fn name_variants(schemas: &mut Value, union: &str, tag: &str) {
    let (mut references, mut mapping) = (Vec::new(), json!({}));
    for variant in schemas[union]["oneOf"].take().as_array().unwrap() {
        let value = variant["properties"][tag]["enum"][0].as_str().unwrap();
        let words: String = value.split('-').map(|word| word[..1].to_uppercase() + &word[1..]).collect();
        schemas[format!("{union}{words}")] = variant.clone();
        // ogen would name the tag's type like one of its own constants, if the union and its tag have the same name.
        schemas[format!("{union}{words}")]["properties"][tag]["x-ogen-name"] =
            format!("{union}{words}Tag").into();
        mapping[value] = format!("#/components/schemas/{union}{words}").into();
        references.push(json!({"$ref": mapping[value]}));
    }
    schemas[union]["oneOf"] = references.into();
    schemas[union]["discriminator"] = json!({"propertyName": tag, "mapping": mapping});
}

fn generate() -> String {
    let mut document = serde_json::to_value(Api::openapi()).unwrap();
    for (path, methods) in members(document.get_mut("paths")) {
        members(Some(methods)).for_each(|(_, operation)| complete_operation(path, operation));
    }
    members(document.pointer_mut("/components/schemas")).for_each(|(_, schema)| limit_request(schema));
    complete_info(&mut document["components"]["schemas"]["Info"]["properties"]);
    for page in ["Locks", "JobRecords"] {
        document["components"]["schemas"][page]["properties"]["listing"] = json!({
            "type": "string",
            "description": "Identifies this listing. Pass it as `listing` with the next page's `after`. Absent on the last page.",
        });
        document["components"]["schemas"][page]["properties"]["incomplete"] = json!({
            "type": "boolean",
            "description": "Present if the listing may lack some entries, because a Redis Cluster is moving slots.",
        });
    }
    document["components"]["schemas"]["Claim"]["properties"]["looks_dead"] = json!({
        "type": "boolean",
        "description": "Present if its renewal is overdue. It still excludes others, until the service has watched it for its TTL.",
    });
    document["components"]["schemas"]["Claim"]["properties"]["minimum_hold"] = json!({
        "type": "boolean",
        "description": "Present if it is no longer renewed, and ends when its minimum hold does.",
    });
    document["components"]["schemas"]["Claim"]["properties"]["standby"] = json!({
        "type": "boolean",
        "description": "Present in the answer of `/v1/lock` if this holder is a candidate of an election that has been granted \
                        the lock, but has not begun to lead. It may be dead, so it is not the leader.",
    });
    document["components"]["schemas"]["Claim"]["properties"]["stamp"] = json!({
        "type": "string",
        "description": "Present if it is a reservation that was made through the service. It stands for the principal, as in `/v1/info`.",
    });
    document["components"]["schemas"]["Claim"]["properties"]["reservation"] = json!({
        "type": "object",
        "description": "Present in the answer of `/v1/lock` if this holder is a reservation. The fields are those of `/v1/reservations`.",
        "properties": {
            "state": {"type": "string"},
            "owner_id": {"type": ["string", "null"]},
            "worker": {"type": ["string", "null"]},
        },
    });
    for (union, tag) in [("Acquired", "state"), ("State", "state"), ("Hint", "hint")] {
        name_variants(&mut document["components"]["schemas"], union, tag);
    }
    document["components"]["securitySchemes"] = json!({"bearer": {
        "type": "http",
        "scheme": "bearer",
        "description": "A token from `leasehold token create`. A service without `--tokens` needs none.",
    }});
    format!("{document:#}\n")
}

#[test]
fn the_committed_document_is_the_generated_one() {
    let generated = generate();
    if std::env::var_os("INSTA_UPDATE").is_some_and(|mode| mode == "always") {
        return std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json"), generated).unwrap();
    }
    assert!(
        generated == super::DOCUMENT,
        "server/openapi.json is out of date; run `INSTA_UPDATE=always cargo test -p leasehold-server --lib openapi`"
    );
}
