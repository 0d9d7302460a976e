//! Runs the `sh` blocks of docs/engines on real servers. Only addresses, logins and absolute paths are replaced.
//! It also checks the examples in each page's table of options, without connecting.

use std::fs;

use leasehold_testkit::consul::Consul;
use leasehold_testkit::dynamodb::DynamoDb;
use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::kubernetes::Kubernetes;
use leasehold_testkit::mariadb::MariaDb;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::{self, Redis, Servers};
use leasehold_testkit::s3::{self, S3};
use leasehold_testkit::zookeeper::ZooKeeper;

use super::examples::root;
use super::guides::{Terminal, shell_blocks};

/// Follows an engine's page, which must run a script under a lock.
fn follow(terminal: &Terminal, engine: &str, replacements: &[(&str, String)]) {
    for script in ["report.sh", "backup.sh"] {
        terminal.script(script, "echo $LEASEHOLD_TOKEN > token");
    }
    terminal.follow(&format!("docs/engines/{engine}.md"), replacements);
    assert!(terminal.world.read("token").trim().parse::<u64>().is_ok(), "{engine}");
}

/// The last cell of each row in the first table of a page's section "Options".
fn option_examples(page: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(format!("docs/engines/{page}.md"))).unwrap();
    let lines = text.split_once("\n## Options\n").unwrap().1.lines();
    let table = lines.skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    table.skip(2).map(|row| row.rsplit('`').nth(1).unwrap().to_owned()).collect()
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn the_examples_of_options_are_accepted() {
    let terminal = Terminal::new();
    for (file, text) in
        [(".pg_service.conf", "[locks]\n"), ("consul.token", "secret"), ("locks.token", "secret")]
    {
        fs::write(terminal.world.path(file), text).unwrap();
    }
    // `leasehold check` parses the URL, and connects to nothing.
    let check = |url: &str| {
        let config = format!("engines.a.url = '{url}'\n[[routes]]\npattern = '**'\nengine = 'a'\n");
        fs::write(terminal.world.path("leasehold.toml"), config).unwrap();
        terminal.start("leasehold check").end()
    };
    for (page, url) in [
        ("README", "redis://a"),
        ("consul", "consuls://a"),
        ("dynamodb", "dynamodb://locks"),
        ("etcd", "etcd://a"),
        ("kubernetes", "kubernetes://locks"),
        ("mysql", "mysql://app@a/leasehold"),
        ("mysql-getlock", "mysql+getlock://app@a"),
        ("postgres", "postgres://app@a/app"),
        ("postgres-advisory", "postgres+advisory://app@a/app"),
        ("redis", "redis+sentinel://a,b,c/main"),
        ("redlock", "redlock://a,b,c"),
        ("s3", "s3://my-bucket/leasehold"),
        ("service", "leasehold://a"),
        ("sqlite", "sqlite:locks.db"),
        ("zookeeper", "zookeeper://a/locks"),
    ] {
        let examples = option_examples(page);
        assert!(!examples.is_empty(), "{page} has no options");
        for example in examples {
            let ended = check(&format!("{url}?{example}"));
            assert_eq!(ended.code(), 0, "{page}: {example}: {ended:?}");
        }
        assert_ne!(check(&format!("{url}?unknown=1")).code(), 0, "{page}");
    }
}

#[test]
fn sqlite() {
    follow(&Terminal::new(), "sqlite", &[("GROUP", "$(id -g)".into()), ("/var/lib", "\"$PWD\"".into())]);
}

#[test]
#[cfg(feature = "server")]
fn service() {
    let terminal = Terminal::new();
    let create = terminal.start("leasehold token create shop --tokens tokens.json > locks.token");
    assert_eq!(create.end().code(), 0);
    let service = crate::service::Service::start(&terminal.world, &["--tokens", "tokens.json"]);
    follow(&terminal, "service", &[("leaseholds://locks1,locks2", service.url()), ("/etc/shop", ".".into())]);
}

#[test]
#[ignore = "long: starts six servers"]
fn redis_and_redlock() {
    let (one, five) =
        (Redis::start().unwrap(), Servers::start(redis::Kind::Five, &Redis::builder()).unwrap());
    follow(&Terminal::new(), "redis", &[("localhost:6379", one.addr().to_string())]);
    follow(&Terminal::new(), "redlock", &[("redlock://redis1,redis2,redis3,redis4,redis5", five.url())]);
}

#[test]
#[ignore = "long: starts a server for one page"]
fn postgres() {
    let (terminal, server) = (Terminal::new(), Postgres::start().unwrap());
    server.sql("CREATE USER app").unwrap();
    server.sql("CREATE DATABASE app OWNER app").unwrap();
    let host = [("db.example.com", server.addr().to_string())];
    follow(&Terminal::new(), "postgres", &host);
    follow(&Terminal::new(), "postgres-advisory", &host);

    // The page that all engines share sets only variables.
    terminal.script("bin/vault", r#"echo '{"username": "app", "password": "secret"}'"#);
    for mut block in shell_blocks("docs/engines/README.md") {
        block.code += "leasehold run report true";
        terminal.check(&block, &host);
    }
}

#[test]
#[ignore = "long: starts a server for one page"]
fn mysql() {
    let server = MariaDb::start().unwrap();
    server.run("CREATE DATABASE IF NOT EXISTS leasehold").unwrap();
    for engine in ["mysql", "mysql-getlock"] {
        follow(&Terminal::new(), engine, &[("app@db.example.com:3306", format!("root@{}", server.addr()))]);
    }
}

#[test]
#[ignore = "long: starts a server for one page"]
fn etcd() {
    let server = Etcd::start().unwrap();
    server.ctl(["user", "add", "USER:secret"]).unwrap();
    let replacements = [
        ("etcd1:2379,etcd2:2379,etcd3:2379", server.addr().to_string()),
        ("etcdctl", format!("etcdctl --endpoints {}", server.endpoint())),
    ];
    follow(&Terminal::new(), "etcd", &replacements);
}

#[test]
#[ignore = "long: starts a server for one page"]
fn zookeeper() {
    let server = ZooKeeper::builder().option("maxSessionTimeout", "40000").start().unwrap();
    follow(&Terminal::new(), "zookeeper", &[("zk1:2181,zk2:2181,zk3:2181", server.addr().to_string())]);
}

#[test]
#[ignore = "long: starts a server for one page"]
fn consul() {
    let server = Consul::start().unwrap();
    follow(&Terminal::new(), "consul", &[("a,b,c", server.addr().to_string())]);
}

#[test]
#[ignore = "long: starts a server for one page"]
fn dynamodb() {
    let server = DynamoDb::start().unwrap();
    follow(
        &Terminal::new(),
        "dynamodb",
        &[("dynamodb://locks?", server.url_of("locks", server.addr()) + "&")],
    );
}

#[test]
#[ignore = "long: needs MinIO"]
fn s3() {
    let server = S3::start_kind(s3::Kind::Minio).unwrap();
    let urls = [
        "s3://my-bucket/leasehold?region=eu-central-1",
        "s3://KEY:SECRET@my-bucket/leasehold?endpoint=http://localhost:9000",
    ];
    follow(&Terminal::new(), "s3", &urls.map(|url| (url, server.engine_url())));
}

#[test]
#[ignore = "long: needs kube-apiserver"]
fn kubernetes() {
    let (terminal, cluster) = (Terminal::new(), Kubernetes::start().unwrap());
    let config = cluster.ctl(["config", "view", "--flatten"]).unwrap();
    fs::create_dir(terminal.world.path(".kube")).unwrap();
    fs::write(terminal.world.path(".kube/config"), config).unwrap();
    follow(&terminal, "kubernetes", &[("staging", "test".into())]);
}
