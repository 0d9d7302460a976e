//! The curl lines of docs/service.md, run as they are printed. The TypeScript client has its own tests in clients/typescript.

use std::fs;
use std::process::Command;

use serde_json::Value;

use super::Service;
use crate::docs::examples::root;
use crate::world::{Running, World};

/// The page's code blocks in this language.
fn blocks(language: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/service.md")).unwrap();
    let tag = format!("{language}\n");
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.strip_prefix(&tag))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_curl_lines_acquire_renew_release_and_list() {
    let world = World::new();
    let service = Service::start(&world, &[]);
    let script = blocks("sh").into_iter().find(|block| block.contains("curl")).unwrap();
    let script = script.strip_prefix("url=http://127.0.0.1:7421\n").unwrap();
    let mut shell = Command::new("sh");
    world.at_home(
        shell.args(["-ec", script]).env("url", format!("http://{}", service.address)).env("no_proxy", "*"),
    );
    let ended = Running::start(shell).end();
    let answers: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&ended.out).into_iter().collect();
    let Ok([tried, renewed, listed]) = answers.as_deref() else { panic!("{ended:?}") };
    assert!(tried["state"] == "held" && renewed["ttl_ms"].is_u64(), "{ended:?}");
    // `report` has been released.
    assert_eq!(listed["locks"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["locks"][0]["holders"][0]["token"], tried["token"], "{listed}");
}
