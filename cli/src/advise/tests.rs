//! The invariants of every path through the tree, and the dialog.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::ValueEnum;
use leasehold::{Durability, Purpose};

use super::advice::Advice;
use super::questions::{Alternative, Dialog, Question, SecondHolder, Server, Speed};
use super::tree::{Engine, Needs, choose};
use crate::args::{Cli, Command};
use crate::run::Timing;

fn engines() -> Vec<Engine> {
    leasehold::engines().into_iter().zip(leasehold::url_forms()).collect()
}

/// Every combination of answers, with every set of servers.
fn all_needs() -> Vec<Needs> {
    let servers = Server::value_variants();
    let mut all = Vec::new();
    for set in 1..1 << servers.len() {
        let running: Vec<_> =
            (0..servers.len()).filter(|at| set >> at & 1 == 1).map(|at| servers[at]).collect();
        for &second_holder in SecondHolder::value_variants() {
            for &speed in Speed::value_variants() {
                all.push(Needs { second_holder, speed, running: running.clone() });
            }
        }
    }
    all
}

#[test]
fn every_path_keeps_the_invariants() {
    let engines = engines();
    for needs in all_needs() {
        let choice = choose(&needs, &engines).unwrap();
        let (info, advice) = (choice.info, Advice::with_lock(&needs, &choice));
        let runs = |server| needs.running.contains(&server);
        let is_damage = needs.second_holder == SecondHolder::Damage;
        assert_eq!(advice.fence, is_damage, "{needs:?}");
        assert_eq!(advice.commands.concat().contains("--fenced"), is_damage, "{needs:?}");
        assert_eq!(advice.rust.concat().contains(".fenced()"), is_damage, "{needs:?}");
        assert!((info.ttl_min..=info.ttl_max).contains(&choice.ttl), "{needs:?}");
        assert!(choice.url.starts_with(info.engine) && choice.missing.is_empty(), "{needs:?}");
        assert_eq!(
            choice.is_new,
            !needs.running.iter().any(|server| server.name() == info.engine),
            "{needs:?}"
        );
        if is_damage {
            assert_eq!(info.purpose(), Purpose::Correctness, "{needs:?}");
            let has_usable =
                needs.running.iter().any(|server| !matches!(server, Server::Redis | Server::None));
            assert_eq!(choice.is_new, !has_usable, "{needs:?}");
        } else if needs.speed == Speed::Critical {
            assert_eq!(info.engine, "redis", "{needs:?}");
        } else if runs(Server::Postgres) || runs(Server::Mysql) {
            assert!(["postgres", "mysql"].contains(&info.engine), "{needs:?}");
        } else {
            assert_eq!(choice.is_new, needs.running == [Server::None], "{needs:?}");
        }
    }
}

#[test]
fn every_printed_command_is_accepted() {
    let engines = engines();
    let commands = |needs: Needs| Advice::with_lock(&needs, &choose(&needs, &engines).unwrap()).commands;
    let lines: BTreeSet<_> = all_needs().into_iter().flat_map(commands).collect();
    let lines: Vec<_> = lines.iter().filter(|line| !line.starts_with("export ")).collect();
    assert!(lines.len() >= 8, "{lines:?}");
    for line in lines {
        let words: Vec<_> = shlex::split(line).unwrap().into_iter().map(OsString::from).collect();
        if let Command::Run(args) = Cli::read(&words).unwrap_or_else(|e| panic!("{line}: {e}")).command {
            Timing::new(args.ttl, args.at_most, args.grace).unwrap();
        }
    }
}

#[test]
fn every_alternative_ends_without_a_lock() {
    for &alternative in Alternative::value_variants() {
        let advice = Advice::without_lock(alternative);
        assert_eq!(advice.is_none(), alternative == Alternative::None);
        assert!(advice.is_none_or(|advice| !advice.lock_needed && advice.url.is_none()));
    }
}

#[test]
fn the_choice_follows_the_engines_info() {
    let running = vec![Server::Postgres, Server::Consul];
    let needs = Needs { second_holder: SecondHolder::Damage, speed: Speed::Normal, running };
    let mut engines = engines();
    assert_eq!(choose(&needs, &engines).unwrap().info.engine, "consul");
    engines.iter_mut().find(|(info, _)| info.engine == "consul").unwrap().0.durability = Durability::Volatile;
    assert_eq!(choose(&needs, &engines).unwrap().info.engine, "postgres");
}

#[test]
fn kubernetes_and_s3_come_after_other_servers_and_state_their_limits() {
    let engines = engines();
    for &second_holder in SecondHolder::value_variants() {
        let advice = |running| {
            let needs = Needs { second_holder, speed: Speed::Normal, running };
            Advice::with_lock(&needs, &choose(&needs, &engines).unwrap())
        };
        for server in [Server::Kubernetes, Server::S3] {
            assert_eq!(advice(vec![server, Server::Postgres]).engine, Some("postgres"));
            assert_eq!(advice(vec![server, Server::Dynamodb]).engine, Some("dynamodb"));
            let alone = advice(vec![server]);
            assert_eq!(alone.engine, Some(&*server.name()));
            assert!(alone.to_string().contains("suits a few locks"), "{alone}");
        }
    }
}

#[test]
fn an_engine_that_the_build_lacks_is_named() {
    let mut engines = engines();
    engines.retain(|(info, _)| !["redis", "zookeeper"].contains(&info.engine));
    let needs =
        |second_holder| Needs { second_holder, speed: Speed::Critical, running: vec![Server::Zookeeper] };
    let error = choose(&needs(SecondHolder::Nuisance), &engines).unwrap_err();
    assert!(error.contains("`redis`, which this build lacks"), "{error}");
    let needs = needs(SecondHolder::Damage);
    let text = Advice::with_lock(&needs, &choose(&needs, &engines).unwrap()).to_string();
    assert!(text.contains("`zookeeper` was not considered, because this build lacks it"), "{text}");
}

#[test]
fn a_terminal_is_asked_again_after_an_invalid_answer() {
    let input = &b"0\n3\n\xff\n\n YES \r\n,\n1, MariaDB 4\n"[..];
    let mut dialog = Dialog { input, prompts: Vec::new(), is_interactive: true };
    assert_eq!(dialog.one::<Speed>(None).unwrap(), Speed::Critical);
    assert_eq!(dialog.many::<Server>(&[]).unwrap(), [Server::Postgres, Server::Mysql, Server::Etcd]);
    assert_eq!(String::from_utf8(dialog.prompts).unwrap().matches("is not an answer").count(), 5);
}
