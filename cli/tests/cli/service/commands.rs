//! The other subcommands with `leasehold://`. `everywhere.rs` runs `run`, `ls`, `show`, `watch`, `unlock` and `bench` on it.

use super::{Service, create_token, ran};
use crate::support::{Running, World};

#[test]
fn the_bearer_token_reaches_neither_the_log_nor_a_command_that_must_not_have_it() {
    let world = World::new();
    let service = Service::with_token(&world);
    let (plain, secret) = (service.url(), &service.bearer);
    let with_secret = format!("{plain}?token={secret}");
    for (url, variable) in [(&plain, Some(secret)), (&with_secret, None)] {
        let run = |options: &[&str]| {
            let mut command = world.leasehold(&["run", "-v", "job"]);
            command.args(options).env("LEASEHOLD_ENGINE", url).env_remove("LEASEHOLD_BEARER_TOKEN");
            command.envs(variable.map(|secret| ("LEASEHOLD_BEARER_TOKEN", secret)));
            Running::start(command).end()
        };
        let withheld = run(&["--no-engine-env", "env"]);
        assert!(withheld.code() == 0 && !withheld.all().contains(secret), "{withheld:?}");
        assert!(withheld.err.contains(&format!("engine leasehold at {}", service.address)), "{withheld:?}");
        // A nested `leasehold` finds the lock busy, so it has logged in to the same service.
        assert_eq!(run(&[env!("CARGO_BIN_EXE_leasehold"), "run", "-n", "job", "true"]).code(), 75);
    }
    let misplaced = ran(&world, &format!("ls {with_secret}"));
    assert!(misplaced.err.contains("`--engine URL`") && !misplaced.all().contains(secret), "{misplaced:?}");
    let denied = ran(&world, &format!("--engine {plain}?token=sesame run job true"));
    assert!(denied.code() == 69 && !denied.all().contains("sesame"), "{denied:?}");
}

#[test]
fn rights_and_prefixes_apply_to_the_subcommands() {
    let world = World::new();
    let shop = create_token(&world, "shop --prefix stock/");
    let service = Service::with_token(&world);
    let _holds = ["stock/1", "payments/1"].map(|name| service.hold(name));
    let as_shop = |line: &str| ran(&world, &format!("--engine {}?token={shop} {line}", service.url()));
    assert_eq!(as_shop("run stock/2 true").code(), 0);
    let listed = as_shop("ls");
    assert!(listed.out.contains("stock/1") && !listed.out.contains("payments/1"), "{listed:?}");
    for (line, reason) in [("run payments/2 true", "stock/"), ("unlock stock/1", "admin")] {
        let ended = as_shop(line);
        assert!(ended.code() == 69 && ended.all().contains(reason), "{line}: {ended:?}");
    }
    let examined = as_shop("doctor");
    assert!(examined.out.contains("allow the names `leasehold-doctor-*`"), "{examined:?}");
}

#[test]
fn the_default_ttl_follows_the_route_and_the_bearer_token() {
    let world = World::new();
    let file = format!(
        "[engines.local]\nurl = 'sqlite:{}'\n[[routes]]\npattern = 'slow/**'\nengine = 'local'\nttl = '1h'\n\
         [[routes]]\npattern = '**'\nengine = 'local'\n",
        world.path("service.db").display()
    );
    std::fs::write(world.path("leasehold.toml"), file).unwrap();
    let (free, limited) = (create_token(&world, "free"), create_token(&world, "limited --max-ttl 29s"));
    let service = Service::start(&world, &["--config", "leasehold.toml", "--tokens", "tokens.json"]);
    for (bearer, line, expected) in [
        (&free, "run -v job true", "TTL 30 s"),
        (&free, "run -v slow/job true", "TTL 1 h"),
        (&free, "run -v --ttl 1m slow/job true", "TTL 1 min"),
        (&limited, "run -v slow/job true", "TTL 29 s"),
        (&limited, "bench --case pair --tasks 1 --seconds 0.01", "measuring"),
    ] {
        let ended = ran(&world, &format!("--engine {}?token={bearer} {line}", service.url()));
        assert!(ended.code() == 0 && ended.err.contains(expected), "{line}: {ended:?}");
    }
}

#[test]
fn doctor_takes_its_trial_lock_through_the_service() {
    let world = World::new();
    let service = Service::start(&world, &[]);
    let ended = ran(&world, &format!("--engine {} doctor", service.url()));
    // Findings about this machine, such as a file on a tmpfs, give 1 or 2.
    assert!(ended.code() <= 2 && ended.out.contains("the tokens rose"), "{ended:?}");
}
