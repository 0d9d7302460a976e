//! Bad input: what is said, and that it is said before anything is done.

use std::os::unix::fs::PermissionsExt;

use crate::support::World;

#[test]
fn bad_arguments() {
    let world = World::new();
    let long = "x".repeat(300);
    let said = [
        &["run", "", "--", "true"][..],
        &["run", &long, "--", "true"],
        &["run", "a\nb", "--", "true"],
        &["run", "demo"],
        &["run", "demo", "--"],
        &["run", "--", "echo", "hi"],
        &["run", "demo", "-c", "true", "extra"],
        &["run", "demo", "--ttl", "0s", "--", "true"],
        &["run", "demo", "--ttl", "-3s", "--", "true"],
        &["run", "demo", "--ttl", "11s", "--grace", "5s", "--", "true"],
        &["run", "demo", "--ttl", "48h", "--", "true"],
        &["run", "demo", "--ttl", "soon", "--", "true"],
        &["run", "demo", "--at-most", "6s", "--grace", "5s", "--", "true"],
        &["run", "demo", "--permits", "5/3", "--", "true"],
        &["run", "demo", "--permits", "0/3", "--", "true"],
        &["run", "demo", "--permits", "many", "--", "true"],
        &["run", "demo", "--permits", "1/4294967295", "--", "true"],
        &["run", "demo", "--wait", "5s", "--no-wait", "--", "true"],
        &["run", "demo", "--shared", "--permits", "1/3", "--", "true"],
        &["run", "demo", "--conflict-exit-code", "256", "--", "true"],
        &["run", "-n", "--", "true"],
        &["run", "--shred", "demo", "--", "true"],
        &["show", "-n"],
        &["show", ""],
        &["unlock"],
        &["lss"],
        &["lock", "demo", "true"],
        &["run", "-timeout=10s", "demo", "true"],
        &["man", "guardian"],
    ]
    .map(|arguments| {
        let ended = world.ran(arguments);
        assert_eq!((ended.code(), ended.out.as_str()), (64, ""), "{arguments:?}: {ended:?}");
        format!("{arguments:?}\n{}", ended.err)
    });
    insta::assert_snapshot!(said.join("\n"));
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn bad_engines() {
    let world = World::new();
    let said = [
        "",
        "locks.db",
        "redis",
        "sqlit:locks.db",
        "oracle://x",
        "sqlite:locks.db?sycn=full",
        "memory:",
        "memory:x",
        "quorum:x",
        "quorum:99999999999999999",
    ]
    .map(|url| format!("{url:?}: {}", world.ran(&["ls", "--engine", url]).all()));
    world.redacted().bind(|| insta::assert_snapshot!(said.join("\n")));
}

/// One that is not percent-encoded comes apart, and its parts are taken for a host, a database, an option.
#[tokio::test]
async fn no_part_of_a_password_is_shown() {
    // `oats` is refused where a password may have a `/` or a `#` in it.
    let forms = [
        "//me:sesame/barley@h/db?oats=1",
        "//me:1/barley@h/db?oats=1",
        "//me:sesame?barley@h/db",
        "//me:sesame?barley=1@h/db",
        "//me:sesame@barley@h/db",
        "//me:sesame@h?barley=1@h/db",
        "//me:sesame#1/barley@h/db?oats=1",
        "//me:sesame%E9barley@h/db",
        "me:sesame/barley@h/db",
    ];
    let schemes = leasehold::schemes().chain(["quorum", "oracle"]);
    let mut urls: Vec<String> =
        schemes.flat_map(|scheme| forms.map(|form| format!("{scheme}:{form}"))).collect();
    // That is the name of a file.
    urls.retain(|url| !url.starts_with("sqlite:me"));
    urls.extend(
        [
            "redis//me:sesame@h",
            "//me:sesame@h",
            "memory://me:sesame@h",
            "sqlite://me:sesame@h",
            "redis+unix://me:sesame@h/s",
            "redis+unix:/s?password=sesame&barley",
            "redis+unix:/s?password=sesame&barley=1",
            "consul://h?token=sesame&barley=1",
        ]
        .map(str::to_owned),
    );
    for url in urls {
        let error = leasehold::open(&url).await.expect_err(&url);
        assert_eq!(error.kind(), leasehold::ErrorKind::InvalidInput, "{url}: {error}");
        let said = format!("{error:?} {error}");
        assert!(!said.contains("sesame") && !said.contains("barley"), "{url}: {said}");
    }
}

#[test]
fn another_capacity() {
    let world = World::new();
    let (mut steps, gate) = (world.fifo("steps"), world.fifo("gate"));
    let holder = world.run(&["--permits", "1/2", "demo"], "echo in > steps; read go < gate");
    assert_eq!(steps.line(), "in");
    let said = [&["--permits", "1/3"][..], &["--shared"], &[]]
        .map(|options| world.ran(&[&["run", "demo"], options, &["--", "true"]].concat()).all());
    insta::assert_snapshot!(said.join("\n"));
    gate.say("go");
    assert_eq!(holder.end().code(), 0);
    for (held, asked, tip) in
        [("--permits=1/1", "--shared", "`--permits 1/1`"), ("-s", "--permits=2", "omit `--permits`")]
    {
        let world = World::new();
        assert_eq!(world.ran(&["run", "--at-least", "1h", held, "demo", "true"]).code(), 0);
        let ended = world.ran(&["run", "-n", asked, "demo", "true"]);
        assert!(ended.code() == 64 && ended.err.contains(tip), "{ended:?}");
    }
}

#[test]
fn a_file_that_is_no_database() {
    let world = World::new();
    let garbage = "this is a letter to a friend, and no database at all\n".repeat(100);
    std::fs::write(world.path("locks.db"), &garbage).unwrap();
    let ended = world.ran(&["run", "demo", "--", "true"]);
    world.redacted().bind(|| insta::assert_snapshot!(ended.all()));
    assert_eq!(world.read("locks.db"), garbage, "it is not touched");
}

#[test]
fn a_place_that_cannot_be_written() {
    let world = World::new();
    std::fs::write(world.path("file"), "").unwrap();
    let said = ["/proc/locks.db".to_owned(), format!("{}/locks.db", world.path("file").display())]
        .map(|path| world.ran(&["ls", "--engine", &format!("sqlite:{path}")]).all());
    world.redacted().bind(|| insta::assert_snapshot!(said.join("\n")));
    // Root may write everywhere, so this part says something only for others.
    if !nix::unistd::geteuid().is_root() {
        std::fs::create_dir(world.path("shut")).unwrap();
        std::fs::set_permissions(world.path("shut"), PermissionsExt::from_mode(0o500)).unwrap();
        let ended = world.ran(&["ls", "--engine", "sqlite:shut/locks.db"]);
        assert_eq!(ended.code(), 69, "{ended:?}");
    }
}
