//! Engine URLs. The command must accept every scheme and option, and each must still set the same configuration.
//! Defaults matter as much: a different default prefix or port is a different set of locks.

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use leasehold::tiers::Connector;
use leasehold::url::EngineUrl;
use leasehold::{Env, UrlConnector};
use leasehold_core::tls::Tls;

use super::stdout;
use crate::support::{Running, World};

const SEVEN: Duration = Duration::from_secs(7);
const FILES: &str = "ca=ca.pem&cert=cert.pem&key=key.pem";

/// What [`FILES`] means.
fn files() -> Option<Tls> {
    Some(Tls { ca: Some("ca.pem".into()), identity: Some(("cert.pem".into(), "key.pem".into())) })
}

fn url(text: &str) -> EngineUrl {
    EngineUrl::parse(text).unwrap()
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn login() -> Option<(String, String)> {
    Some(("me".to_owned(), "p@ss".to_owned()))
}

fn joined(addresses: &[impl ToString]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// A URL that is not understood exits with 64. These get as far as a server that closes every connection: 69.
#[test]
fn the_command_connects_to_every_network_scheme() {
    let [a, b, c] = [(); 3].map(|()| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || listener.incoming().for_each(drop));
        address
    });
    let world = World::new();
    let socket = world.path("missing.sock").display().to_string();
    let urls = [
        format!("consul://{a},{b}?token=t&dc=d&ns=n&prefix=p/&suffix=/s&lock_delay=1s"),
        format!("consuls://:token@{a}?dc=d"),
        format!("dynamodb://key:secret@locks?endpoint=http://{a}&region=r&poll=1s&forget=48h"),
        format!("dynamodb://key:secret@locks?endpoint=http://{a}&layout=aws"),
        format!("etcd://me:pw@{a},{b}?prefix=p/"),
        format!("etcds://{a}?prefix="),
        format!("leasehold://{a},{b}/proxy?token=t"),
        format!("leaseholds://{a}?sslmode=no-verify"),
        format!("mysql://me:pw@{a},{b}/db?listen=off&sslmode=disable"),
        format!("mariadb://me@/db?socket={socket}"),
        format!("mysql+getlock://me@{a}/db?waiters=2"),
        format!("mariadb+getlock://me@{a}?sslmode=verify-full"),
        format!("postgres://me:pw@{a},{b}/db?listen=off&application_name=app"),
        format!("postgresql://me@{a}/db?sslmode=require"),
        format!("postgres+advisory://me@{a}/db?keys=madelson&waiters=2"),
        format!("postgres+advisory://me@{a}/db?keys=number"),
        format!("redis://me:pw@{a}/1?prefix=&wait_replicas=1"),
        format!("rediss://{a}?prefix=p"),
        format!("redis://{a}?min_in_flight=100"),
        format!("redis+unix:{socket}?db=1&user=me&password=pw"),
        format!("redis+sentinel://{a},{b}/main/1?sentinel_user=me&sentinel_password=pw&tls=false"),
        format!("redis+cluster://{a},{b}?tls=true"),
        format!("redlock://{a},{b},{c}/1?node_timeout=100ms&ask=one-by-one&prefix=p"),
        format!("redlock://{a},{b},{c}?ask=together&tls=true"),
        format!("s3://key:secret@bucket/prefix?endpoint=http://{a}&region=r&addressing_style=path"),
        format!("zookeeper://me:pw@{a},{b}/chroot?acl=creator&tick=1s&tls=false"),
    ];
    let started = urls.map(|url| {
        let url = format!("{url}&timeout=300ms");
        (Running::start(world.leasehold(&["ls", "--engine", &url])), url)
    });
    for (ls, url) in started {
        let ended = ls.end();
        assert_eq!(ended.code(), 69, "{url}: {ended:?}");
    }
}

#[test]
fn the_command_opens_every_local_scheme() {
    let world = World::new();
    let absolute = format!("sqlite://{}", world.path("absolute.db").display());
    for (url, file) in [
        ("sqlite:", ".local/state/leasehold/locks.db"),
        ("sqlite:a%20b.db", "a b.db"),
        (&absolute, "absolute.db"),
    ] {
        stdout(&world, &format!("ls --engine {url}"));
        assert!(world.path(file).exists(), "{url}");
    }
    // Only `bench` accepts engines that live in one process.
    for url in ["memory:", "quorum:3"] {
        stdout(&world, &format!("bench --engine {url} --case pair --tasks 1 --seconds 0.1"));
    }
}

#[test]
fn consul_options() {
    let parse = |text: &str| leasehold::consul::Config::from_url(url(text)).unwrap();
    let c = parse("consul://a,b:1");
    assert_eq!((&*joined(&c.servers), &*c.prefix, &*c.suffix, c.tls), ("a:8500,b:1", "", "/.lock", None));
    assert_eq!(parse("consul://:t@a").token, some("t"));
    let c =
        parse(&format!("consuls://a?token=t&dc=d&ns=n&prefix=p/&suffix=/s&lock_delay=7s&timeout=7s&{FILES}"));
    assert_eq!((&*joined(&c.servers), &*c.prefix, &*c.suffix, c.tls), ("a:8501", "p/", "/s", files()));
    assert_eq!(
        (c.token, c.dc, c.ns, c.lock_delay, c.timeout),
        (some("t"), some("d"), some("n"), SEVEN, SEVEN)
    );
}

#[test]
fn dynamodb_options() {
    use leasehold::dynamodb::{Config, Layout};
    let parse = |text: &str| Config::from_url(url(text)).unwrap();
    let c = parse("dynamodb://me:p%40ss@locks?region=r&endpoint=http://a:1/&poll=7s&timeout=7s&forget=48h");
    assert_eq!(
        (&*c.table, c.login, c.region, c.endpoint),
        ("locks", login(), some("r"), some("http://a:1/"))
    );
    assert_eq!(
        (c.poll, c.timeout, c.forget, c.layout),
        (SEVEN, SEVEN, Some(Duration::from_hours(48)), Layout::Own)
    );
    let c = parse("dynamodb://locks?profile=work&layout=aws");
    assert_eq!((c.profile, c.forget, c.layout), (some("work"), None, Layout::Aws));
}

#[test]
fn etcd_options() {
    let parse = |text: &str| leasehold::etcd::Config::from_url(url(text)).unwrap();
    let c = parse("etcd://a,b:1");
    assert_eq!((&*joined(&c.members), &*c.prefix, c.tls), ("a:2379,b:1", "lock/", None));
    let c = parse(&format!("etcds://me:p%40ss@a?prefix=p/&timeout=7s&{FILES}"));
    assert_eq!((c.login, &*c.prefix, c.timeout, c.tls), (login(), "p/", SEVEN, files()));
}

#[test]
fn kubernetes_options() {
    let parse = |text: &str| leasehold::kubernetes::Config::from_url(url(text)).unwrap();
    let c = parse("kubernetes:");
    assert_eq!((c.namespace, c.rate, c.takeover_margin), (None, 20, Default::default()));
    let c = parse("kubernetes://locks?kubeconfig=k&context=c&rate=7&timeout=7s&takeover_margin=7s");
    assert_eq!((c.namespace, c.kubeconfig, c.context), (some("locks"), Some("k".into()), some("c")));
    assert_eq!(
        (c.rate, c.timeout, c.takeover_margin),
        (7, SEVEN, leasehold_core::kit::record::TakeoverMargin::Any(SEVEN))
    );
    assert_eq!(parse("kubernetes://?service_account=a").service_account, Some("a".into()));
}

#[test]
fn mysql_options() {
    let parse = |text: &str| leasehold::mysql::Config::from_url(url(text)).unwrap();
    let c = parse("mysql://me:p%40ss@a,b:1/db");
    assert_eq!(c.servers, [("a".to_owned(), 3306), ("b".to_owned(), 1)]);
    assert_eq!((&*c.user, c.password, &*c.database, c.listen, c.tls), ("me", some("p@ss"), "db", true, None));
    let c = parse("mariadb://me@/db?socket=/s&timeout=7s&listen=off&sslmode=disable");
    assert_eq!((c.socket, c.timeout, c.listen, c.tls), (some("/s"), SEVEN, false, None));
    for mode in ["require", "verify-ca", "verify-full"] {
        let c = parse(&format!("mysql://me@a/db?listen=on&sslmode={mode}&{FILES}"));
        assert_eq!((c.listen, c.tls), (true, files()));
    }
    assert_eq!(parse("mysql://me@a/db?max_connections=1").max_connections, 1);
    let getlock = format!("mysql+getlock://me@a?waiters=7&timeout=7s&sslmode=require&{FILES}");
    let c = leasehold::mysql::getlock::Config::from_url(url(&getlock)).unwrap();
    assert_eq!((c.waiters, c.server.timeout, c.server.tls), (7, SEVEN, files()));
}

#[test]
fn postgres_options() {
    use leasehold::postgres::{Config, advisory};
    let parse = |text: &str| Config::from_url(url(text)).unwrap();
    let c = parse("postgres://me:p%40ss@a,b:1/db");
    assert_eq!((c.server.get_user(), c.server.get_password()), (Some("me"), Some(&b"p@ss"[..])));
    assert_eq!((c.server.get_ports(), c.server.get_dbname()), (&[5432, 1][..], Some("db")));
    assert_eq!((c.server.get_application_name(), c.listen, c.tls), (Some("leasehold"), true, None));
    let c = parse("postgresql://me@a/db?application_name=app&timeout=7s&listen=off&sslmode=disable");
    assert_eq!(
        (c.server.get_application_name(), c.timeout, c.listen, c.tls),
        (Some("app"), SEVEN, false, None)
    );
    for mode in ["require", "verify-ca", "verify-full"] {
        let c = parse(&format!("postgres://me@a/db?listen=on&sslmode={mode}&{FILES}"));
        assert_eq!((c.listen, c.tls), (true, files()));
    }
    assert_eq!(parse("postgres://me@a/db?max_connections=1").max_connections, 1);
    for (option, keys) in [
        ("", advisory::Keys::Sqlx),
        ("&keys=sqlx", advisory::Keys::Sqlx),
        ("&keys=madelson", advisory::Keys::Madelson),
    ] {
        let text =
            format!("postgres+advisory://me@a/db?waiters=7&timeout=7s&sslmode=require&{FILES}{option}");
        let c = advisory::Config::from_url(url(&text)).unwrap();
        assert_eq!((c.keys, c.waiters, c.database.timeout, c.database.tls), (keys, 7, SEVEN, files()));
    }
}

#[test]
fn redis_options() {
    use leasehold::redis::{Address, Config, Target};
    let parse = |text: &str| Config::from_url(url(text)).unwrap();
    let at = |host: &str, port| Address { host: host.to_owned(), port };
    let c = parse("redis://a");
    assert_eq!(
        (c.target, &*c.prefix, c.access.db, c.access.tls),
        (Target::Server(at("a", 6379)), "lock:", 0, None)
    );
    let c = parse(&format!("rediss://me:p%40ss@a:1/2?prefix=&timeout=7s&wait_replicas=3&{FILES}"));
    assert_eq!(
        (c.target, &*c.prefix, c.timeout, c.wait_replicas),
        (Target::Server(at("a", 1)), "", SEVEN, Some(3))
    );
    assert_eq!((c.access.user.zip(c.access.password), c.access.db, c.access.tls), (login(), 2, files()));
    let c = parse("redis+unix:/s?db=2&user=me&password=p%40ss");
    assert_eq!(c.target, Target::Socket("/s".into()));
    assert_eq!((c.access.user.zip(c.access.password), c.access.db), (login(), 2));
    let options = format!("sentinel_user=s&sentinel_password=p&wait_replicas=3&tls=true&{FILES}");
    let c = parse(&format!("redis+sentinel://a,b:1/main/2?{options}"));
    assert_eq!(
        c.target,
        Target::Sentinel { sentinels: vec![at("a", 26379), at("b", 1)], master: "main".into() }
    );
    assert_eq!(c.access.sentinel, Some((some("s"), "p".to_owned())));
    assert_eq!((c.access.db, c.wait_replicas, c.access.tls), (2, Some(3), files()));
    let c = parse(&format!("redis+cluster://a,b:1?tls=true&{FILES}"));
    assert_eq!((c.target, c.access.tls), (Target::Cluster(vec![at("a", 6379), at("b", 1)]), files()));

    let nodes = |text: &str| Config::nodes_from_url(&mut url(text)).unwrap();
    assert_eq!(nodes("redlock://a,b,c")[0].prefix, "lock:");
    let c = nodes(&format!("redlock://me:p%40ss@a,b,c/2?prefix=p&timeout=7s&tls=true&{FILES}")).remove(2);
    assert_eq!((c.target, &*c.prefix, c.timeout), (Target::Server(at("c", 6379)), "p", SEVEN));
    assert_eq!((c.access.user.zip(c.access.password), c.access.db, c.access.tls), (login(), 2, files()));
}

#[test]
fn s3_options() {
    use leasehold::s3::{Addressing, Config};
    let parse = |text: &str| Config::from_url(url(text)).unwrap();
    let c = parse("s3://bucket");
    assert_eq!(
        (&*c.bucket, &*c.prefix, c.addressing, c.takeover_margin),
        ("bucket", "", None, Default::default())
    );
    let c = parse(
        "s3://me:p%40ss@bucket/a/b/?region=r&endpoint=http://a:1/&poll=7s&timeout=7s&takeover_margin=7s",
    );
    assert_eq!((&*c.prefix, c.login, c.region, c.endpoint), ("a/b", login(), some("r"), some("http://a:1/")));
    assert_eq!(
        (c.poll, c.timeout, c.takeover_margin),
        (SEVEN, SEVEN, leasehold_core::kit::record::TakeoverMargin::Any(SEVEN))
    );
    for (style, addressing) in [("path", Addressing::Path), ("virtual", Addressing::Virtual)] {
        let c = parse(&format!("s3://bucket?profile=work&addressing_style={style}&{FILES}"));
        assert_eq!((c.profile, c.addressing, Some(c.tls)), (some("work"), Some(addressing), files()));
    }
}

#[test]
fn strict_timeout() {
    for (option, is_strict) in [("", false), ("?strict_timeout=false", false), ("?strict_timeout=true", true)]
    {
        let of = |scheme| url(&format!("{scheme}://locks{option}"));
        assert_eq!(leasehold::dynamodb::Config::from_url(of("dynamodb")).unwrap().strict_timeout, is_strict);
        assert_eq!(
            leasehold::kubernetes::Config::from_url(of("kubernetes")).unwrap().strict_timeout,
            is_strict
        );
        assert_eq!(leasehold::s3::Config::from_url(of("s3")).unwrap().strict_timeout, is_strict);
    }
}

#[test]
fn zookeeper_options() {
    use leasehold::zookeeper::{Acl, Config};
    let parse = |text: &str| Config::from_url(url(text)).unwrap();
    let c = parse("zookeeper://a,b:1");
    assert_eq!((&*joined(&c.servers), &*c.chroot, c.acl), ("a:2181,b:1", "", Acl::Open));
    let c = parse("zookeeper://me:p%40ss@a/x/y?timeout=7s&tick=7s");
    assert_eq!(
        (c.login, &*c.chroot, c.acl, c.timeout, c.tick),
        (login(), "/x/y", Acl::Creator, SEVEN, Some(SEVEN))
    );
    assert_eq!(parse("zookeeper://me:pw@a?acl=open").acl, Acl::Open);
    let c = parse(&format!("zookeeper://a?acl=creator&tls=true&{FILES}"));
    let tls = c.tls.map(|tls| Tls { ca: Some(tls.ca), identity: tls.identity });
    assert_eq!((c.acl, tls), (Acl::Creator, files()));
}

/// Further documented URLs: after each engine, its schemes and options. None is opened.
const ADDED: &str = "
    consul:
        consuls://a?datacenter=d&namespace=n&tls_server_name=s&sslmode=verify-ca&token=
    dynamodb:
        dynamodb://locks?region=r&endpoint_url=https://a&takeover_margin=5s&sslmode=no-verify
        arn:aws:dynamodb:eu-north-1:123456789012:table/locks
    etcd:
        etcd://a?user=me&password=pw&command-timeout=1s&keepalive-time=1s&keepalive-timeout=1s
        etcds://a?dial-timeout=1s&insecure-skip-tls-verify=true
    kubernetes:
        kubernetes://locks
        k8s://locks
    leasehold:
        leaseholds://a,b:1/proxy?token_file=t&timeout=1s&ca=c&cert=c&key=k
    mysql:
        mysql2://me@a/db?ssl-mode=VERIFY_IDENTITY&ssl-ca=c&ssl-cert=c&ssl-key=k
        trilogy://a/db?user=me&password=pw&charset=utf8mb4
        jdbc:mysql://me@a/db?useSSL=true
        mysql+pymysql://me@/db?unix_socket=/s
        mysql://me@/db?socketPath=/s
        mariadb://me@/db?localSocket=/s
    postgres:
        pgsql://me@a/db?schema=s&connect_timeout=1&pgbouncer=true&connection_limit=1&pool_size=1
        postgis://me@a/db?search_path=s&fallback_application_name=x&passfile=p&keepalives=1&channel_binding=prefer
        jdbc:postgresql://a/db?user=me&password=pw&currentSchema=s&connectTimeout=1&ssl=true
        postgresql+psycopg://me@a/db?sslmode=verify-ca&sslrootcert=c&sslcert=c&sslkey=k
        postgres://me@a/db?sslmode=allow
        postgres://me@a/db?SSLMODE=prefer
        host=a port=1 dbname=db user=me
    postgres+advisory:
        postgresql+advisory://me@a/db
    redis:
        valkey://a?database=1&username=me&pass=pw&socket_timeout=1&client_name=x
        valkeys://a?virtual_host=1&ssl_cert_reqs=none
        rediss://a?ssl_ca_certs=c&ssl_certfile=c&ssl_keyfile=k&ssl_check_hostname=false
        rediss://a#insecure
        unix:/s
        redis+socket:/s
        redis-socket:/s
        valkey+unix:/s
        redis-sentinel://a?sentinelMasterId=m&sentinel_username=me&sentinel_password=pw
        valkey+sentinel://a/1?master_name=m&addr=b:1
        rediss+sentinel://a?service_name=m&skip_verify=true
        rediss-sentinel://a/1#m
        rediss://a?verifyPeer=NONE
        valkey+cluster://a?addr=b:1&ssl=true
        rediss+cluster://a
    s3:
        s3://bucket/prefix?region=r&endpoint_url=https://a&sslmode=no-verify
        s3://bucket?endpoint-url=http://a
        s3://bucket?region=r&sse=AES256&acl=private
        s3://bucket?region=r&sse=aws:kms&sse_kms_key_id=alias/locks&acl=bucket-owner-full-control
        s3://bucket?region=r&sse=aws:kms:dsse
    sqlite:
        sqlite3:a.db?mode=rwc&cache=shared&_busy_timeout=1&journal_mode=wal
        sqlite:a.db?mode=rw
    zookeeper:
        zk://a/chroot?timeout=1m30s";

#[test]
fn the_urls_of_later_releases_select_their_engines() {
    let (connector, mut engine) = (UrlConnector::new(Env::system()), "");
    for line in ADDED.trim().lines().map(str::trim) {
        match line.strip_suffix(':') {
            Some(name) => engine = name,
            None => assert_eq!(
                connector.describe(line).unwrap_or_else(|e| panic!("{line}: {e}")).engine,
                engine,
                "{line}"
            ),
        }
    }
}

#[test]
fn a_url_without_a_host_takes_the_variables_of_the_native_client() {
    let with = |text, variables: &str| {
        url(text).with_variables(variables.split(' ').map(|pair| pair.split_once('=').unwrap()))
    };
    let variables = "PGHOST=a PGPORT=1 PGDATABASE=db PGUSER=me PGPASSWORD=pw PGAPPNAME=app PGSSLMODE=verify-full \
                     PGSSLROOTCERT=ca.pem";
    let c = leasehold::postgres::Config::from_url(with("postgres://?schema=s", variables)).unwrap();
    assert_eq!((c.server.get_ports(), c.server.get_dbname(), c.schema), (&[1][..], Some("db"), some("s")));
    assert_eq!((c.server.get_user(), c.server.get_password()), (Some("me"), Some(&b"pw"[..])));
    assert_eq!((c.server.get_application_name(), c.tls.unwrap().ca), (Some("app"), Some("ca.pem".into())));

    let c =
        leasehold::mysql::Config::from_url(with("mysql://me@/db", "MYSQL_HOST=a MYSQL_TCP_PORT=1")).unwrap();
    assert_eq!(c.servers, [("a".to_owned(), 1)]);
    let c = leasehold::mysql::Config::from_url(with("mysql://me@/db", "MYSQL_UNIX_PORT=/s")).unwrap();
    assert_eq!(c.socket, some("/s"));

    let variables = "ETCDCTL_ENDPOINTS=a:1 ETCDCTL_USER=me ETCDCTL_PASSWORD=p@ss ETCDCTL_CACERT=ca.pem ETCDCTL_CERT=cert.pem \
                     ETCDCTL_KEY=key.pem";
    let c = leasehold::etcd::Config::from_url(with("etcd://", variables)).unwrap();
    assert_eq!((&*joined(&c.members), c.login, c.tls), ("a:1", login(), files()));

    let variables = "CONSUL_HTTP_ADDR=a:1 CONSUL_NAMESPACE=n CONSUL_HTTP_TOKEN=t CONSUL_HTTP_SSL=true CONSUL_CACERT=ca.pem \
                     CONSUL_CLIENT_CERT=cert.pem CONSUL_CLIENT_KEY=key.pem CONSUL_TLS_SERVER_NAME=s";
    let c = leasehold::consul::Config::from_url(with("consul://", variables)).unwrap();
    assert_eq!((&*joined(&c.servers), c.ns, c.token), ("a:1", some("n"), some("t")));
    assert_eq!((c.tls, c.tls_server_name), (files(), some("s")));
}
