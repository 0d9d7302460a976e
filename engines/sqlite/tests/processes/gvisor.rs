//! The engine and other SQLite connections on one database, under gVisor's rule for reporting file locks. The child
//! processes preload a library, `gvisor.c`, that simulates that rule.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;

use super::host::shell;
use super::*;

const LIBRARY: &str = "gvisor.so";

/// Creates a database, and compiles the library beside it, where the child processes find it.
async fn on_gvisor() -> Rig {
    let (rig, mut cc) = (Rig::new(), Command::new("cc"));
    fs::write(rig.dir.path().join("gvisor.c"), include_str!("gvisor.c")).unwrap();
    cc.args(["-shared", "-fPIC", "gvisor.c", "-o", LIBRARY]).current_dir(rig.dir.path());
    assert!(cc.status().unwrap().success());
    open(&rig).await.close_files().await;
    rig
}

/// Re-executes this process with the library preloaded, if the library is in the database's directory.
pub(super) fn preload(database: &str) {
    let library = Path::new(database).with_file_name(LIBRARY);
    if library.exists() && env::var_os("LD_PRELOAD").is_none_or(|loaded| loaded != library) {
        let mut again = Command::new(env::current_exe().unwrap());
        panic!("{}", again.args(env::args_os().skip(1)).env("LD_PRELOAD", library).exec());
    }
}

pub(super) async fn on_gvisor_the_engine_opens_beside_another_sqlite() {
    let rig = on_gvisor().await;
    let mut reader = Worker::another([rig.path().to_str().unwrap(), "reader"]).unwrap();
    assert_eq!(reader.line().await.unwrap(), "open");
    let mut engine = Child::start(&rig);
    assert!(engine.ask("join r 1 0").await.starts_with("Held"));
    assert!(Child::start(&rig).ask("join r 2 0").await.starts_with("Queued"));
    drop(reader);
    assert_eq!(shell(&rig, "SELECT * FROM queue").await, "done");
}

pub(super) async fn on_gvisor_another_sqlite_opens_beside_the_engine() {
    let rig = on_gvisor().await;
    let mut engine = Child::start(&rig);
    assert!(engine.ask("join r 1 0").await.starts_with("Held"));
    // A listing opens and closes a further connection.
    assert_eq!(engine.ask("list").await, "1");
    assert_eq!(shell(&rig, "SELECT * FROM queue").await, "done");
    assert_eq!(engine.ask("release r 1").await, "released");
    engine.0.hang_up();
    assert!(engine.0.line().await.is_err());
    assert!(Child::start(&rig).ask("join r 2 0").await.starts_with("Held"));
}
