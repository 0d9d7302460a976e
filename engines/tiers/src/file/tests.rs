use std::fs;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::engine::{ClockKind, Purpose};
use leasehold_core::kit::Work;
use leasehold_core::{Engine, EngineInfo, Guarantee};
use tempfile::TempDir;

use super::*;
use crate::{Move, Phase, Placement};

const SHOP: &str = r#"region = "eu"
[engines.global]
url_env = "GLOBAL_URL"
[engines.eu]
url = "redis://app:${password}@eu"
password_env = "PASSWORD"
[engines.us]
url = "redis://app:${password}@us"
password_file = "password"

[[routes]]
pattern = "payments/**"
engine = "global"
ttl = "90s"
max_ttl = "2m"
require = ["correctness"]
fencing = "required"
[[routes]]
pattern = "stock/{region}/**"
regions = { eu = "eu", us = ["us", "global"] }
[[routes]]
pattern = "carts/**"
per_region = true
regions = { eu = "eu", us = "us" }
move = { phase = "both", regions = { eu = "global", us = "us" } }
"#;

/// A connector that reports the weakest guarantees for every URL, and a session clock for `etcd:`.
struct Describing;

impl Connector for Describing {
    fn describe(&self, url: &str) -> Result<EngineInfo> {
        let url = url::EngineUrl::parse(url)?;
        let mut info = EngineInfo::least("test");
        if url.scheme() == "etcd" {
            info.clock = ClockKind::Session;
        }
        url.finish().map(|_| info)
    }

    fn open(&self, _url: &str) -> Work<Result<Arc<dyn Engine>>> {
        panic!("reading a file must not connect")
    }
}

/// Reads `bytes` as a file beside some secret files. Returns the problems without the file's name.
fn read_with(bytes: impl AsRef<[u8]>, region: Option<&str>) -> Result<ConfigFile, Vec<String>> {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("leasehold.toml");
    fs::write(&path, bytes).unwrap();
    for (name, text) in [("password", "\u{feff}sesame \r\n"), ("empty", "\n"), ("lines", "sesame\nsesame\n")]
    {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let variable = |name: &str| match name {
        "GLOBAL_URL" => Some("etcd://me:sesame@a,b\n".into()),
        "PASSWORD" => Some("sesame/@%?".into()),
        "EMPTY" => Some("".into()),
        REGION => region.map(OsString::from),
        _ => None,
    };
    ConfigFile::read_with(&path, Some(&Describing), &variable).map_err(|problems| {
        let prefix = format!("{}:", path.display());
        problems.iter().map(|problem| problem.to_string().strip_prefix(&prefix).unwrap().to_owned()).collect()
    })
}

fn read(bytes: impl AsRef<[u8]>) -> Result<ConfigFile, Vec<String>> {
    read_with(bytes, None)
}

/// `SHOP` with the first occurrence of `old` replaced.
fn edited(old: &str, new: &str) -> String {
    assert!(SHOP.contains(old), "{old}");
    SHOP.replacen(old, new, 1)
}

#[test]
fn every_key_is_read() {
    let file = read(SHOP).unwrap();
    assert!(!format!("{file:?}").contains("sesame"));
    assert_eq!((&file.route_lines[..], file.region_line), (&[12, 19, 22][..], Some(1)));
    assert_eq!(file.secret_variables, ["GLOBAL_URL", "PASSWORD"]);
    let Config { region, engines, routes, metric_groups, .. } = file.config;
    assert_eq!(region.as_deref(), Some("eu"));
    let urls: Vec<_> = engines.values().map(|url| &*url.0).collect();
    assert_eq!(
        urls,
        ["redis://app:sesame%2F%40%25%3F@eu", "etcd://me:sesame@a,b", "redis://app:sesame%20@us"]
    );
    let [payments, stock, carts] = &routes[..] else { panic!("{routes:?}") };
    assert_eq!(payments.placement, Placement::Global(vec!["global".into()]));
    assert_eq!([payments.ttl, payments.max_ttl], [90, 120].map(|seconds| Some(Duration::from_secs(seconds))));
    assert_eq!(payments.require, [Guarantee::Purpose(Purpose::Correctness)]);
    assert!(payments.fencing_required && !stock.fencing_required);
    assert_eq!(stock.placement.engines(Some("us")).unwrap(), ["us", "global"]);
    let Some(Move { phase: Phase::Both, to }) = &carts.moving else { panic!("{carts:?}") };
    assert_eq!(to.engines(Some("eu")).unwrap(), ["global"]);
    assert!(metric_groups.iter().eq(routes.iter().map(|route| &route.pattern)));

    let groups = read(format!("{SHOP}[metrics]\ngroups = ['a/*']")).unwrap().config.metric_groups;
    assert_eq!(groups, [Pattern::new("a/*").unwrap()]);
}

#[test]
fn the_variable_overrides_the_region() {
    let file = read_with(SHOP, Some("us\r")).unwrap();
    assert_eq!((file.config.region.as_deref(), file.region_line), (Some("us"), None));
    for (region, cause) in
        [("", "LEASEHOLD_REGION is empty"), ("ap", "set LEASEHOLD_REGION to one of eu, us")]
    {
        let problems = read_with(SHOP, Some(region)).unwrap_err();
        assert!(problems.last().unwrap().contains(cause), "{problems:?}");
    }
}

#[test]
fn other_encodings_and_spellings_read_the_same() {
    let summary = |bytes: &[u8]| {
        let file = read(bytes).unwrap();
        (format!("{:?} {:?}", file.config, file.route_lines), file.config.engines)
    };
    let utf16 = |unit: fn(u16) -> [u8; 2]| format!("\u{feff}{SHOP}").encode_utf16().flat_map(unit).collect();
    let texts = [
        format!("\u{feff}{SHOP}"),
        SHOP.replace('\n', "\r\n"),
        SHOP.replace('\n', "\r"),
        SHOP.replace('\n', " \t\n  "),
        SHOP.replace("= \"", "= \" ").replace("\"\n", "\u{a0}\"\n"),
        SHOP.trim_end().replace('"', "'"),
        edited("\"required\"", "\"Required\""),
        edited("[\"correctness\"]", "\"correctness\""),
    ];
    let durations =
        ["90", "90.0", "'90'", "'90 s'", "'1m30s'", "'1.5 min'"].map(|ttl| edited("\"90s\"", ttl));
    let files = texts.into_iter().chain(durations).map(String::into_bytes);
    for bytes in files.chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]) {
        assert_eq!(summary(&bytes), summary(SHOP.as_bytes()), "{}", String::from_utf8_lossy(&bytes));
    }
}

/// The text to replace in `SHOP`, its replacement, the position of the only problem, and a part of its message.
#[rustfmt::skip]
const MISTAKES: &[(&str, &str, &str, &str)] = &[
    ("\"90s\"", "“90s”", "14:7", "typographic quote"),
    ("ttl =", "ttl\u{a0}=", "14:4", "U+00A0"),
    ("\"90s\"", "90s", "14:7", "quotes around text and durations"),
    ("\"redis://app:${password}@eu\"", "\"redis://app:sesame@eu", "5:29", "invalid TOML"),
    ("[engines.us]", "[engines.eu]", "7:10", "defined twice"),
    ("max_ttl", "max-ttl", "15:1", "unknown key `max-ttl`; did you mean `max_ttl`?"),
    ("max_ttl = \"2m\"", "region = \"eu\"", "15:1", "move it to the first line"),
    ("max_ttl", "\"\\u001b[2J\"", "15:1", "`\\u{1b}[2J`"),
    ("\n\n", "\npassword = 'sesame'\n", "10:1", "`password_env` or `password_file`"),
    ("\n\n", "\n[engines.'a b']\nurl = 'x:'\n", "10:10", "not a valid name"),
    ("url_env = \"GLOBAL_URL\"", "", "2:1", "has no URL"),
    ("url_env = \"GLOBAL_URL\"", "url = 'x:'\nurl_file = 'f'", "4:1", "`url_file` conflicts with `url`"),
    ("url_env = \"GLOBAL_URL\"", "url = 'CONFIG:other.toml'", "3:7", "another configuration"),
    ("url_env = \"GLOBAL_URL\"", "url = 'x://:sesame@h?typo=1'", "3:7", "no option `typo`"),
    ("url_env = \"GLOBAL_URL\"", "url = 'x://${HOST}'", "3:7", "only `${password}` is replaced"),
    ("url_env = \"GLOBAL_URL\"", "url = 'redis://app:sesame%20@us/'", "8:7", "`global` has the same URL"),
    ("url_env = \"GLOBAL_URL\"", "url_file = 'password'", "3:12", "not an engine URL"),
    ("region = \"eu\"", "```toml", "1:8", "Markdown"),
    ("GLOBAL_URL", "etcd://me:sesame@a", "3:11", "name of an environment variable"),
    ("\"PASSWORD\"", "'UNSET'", "6:16", "`UNSET` is not set"),
    ("\"PASSWORD\"", "'sesame'", "6:16", "that `password_env` names is not set"),
    ("\"PASSWORD\"", "'EMPTY'", "6:16", "`EMPTY` is empty"),
    ("\"password\"", "'missing'", "9:17", "create the file"),
    ("\"password\"", "'empty'", "9:17", "is empty"),
    ("\"password\"", "'lines'", "9:17", "several lines"),
    ("\"password\"", "'.'", "9:17", "regular file"),
    ("\"password\"", "'~/password'", "9:17", "`~` is not expanded"),
    ("password_env = \"PASSWORD\"", "", "5:7", "has no password"),
    ("${password}@eu", "sesame@eu", "6:1", "no `${password}` to replace"),
    ("redis://app:${password}@eu", "host=h password=${password}", "5:7", "needs a URL"),
    ("pattern = \"payments/**\"", "", "11:1", "has no pattern"),
    ("payments/**", "**/payments", "12:11", "put `**` last"),
    ("payments/**", "pay\u{200b}ments/**", "12:11", "U+200B"),
    ("carts/**", "payments/eu/*", "22:11", "`payments/**` on line 12 matches all of its names first; move"),
    ("engine = \"global\"", "", "11:1", "the route has no engine"),
    ("engine = \"global\"", "engine = 'globl'", "13:10", "did you mean `global`?"),
    ("engine = \"global\"", "engine = 'redis://:sesame@h'", "13:10", "not a URL"),
    ("engine = \"global\"", "shards = []", "13:10", "is empty"),
    ("engine = \"global\"", "shards = ['eu', 'eu']", "13:17", "listed twice"),
    ("\"90s\"", "'3m'", "14:7", "above `max_ttl` of 2m"),
    ("\"90s\"", "0", "14:7", "is zero"),
    ("\"90s\"", "-1", "14:7", "negative"),
    ("\"90s\"", "'1,5s'", "14:7", "not a duration"),
    ("\"90s\"", "00:01:30", "14:7", "such as \"30s\""),
    ("per_region = true", "per_region = true\nttl = 30\nmax_ttl = 1e400", "25:11", "not a duration"),
    ("\"correctness\"", "'correctnes'", "16:12", "did you mean `correctness`?"),
    ("\"required\"", "true", "17:11", "such as \"required\""),
    ("payments/**", "payments/{region}", "13:1", "has no regions"),
    ("max_ttl = \"2m\"", "per_region = true", "15:1", "an engine for each region"),
    ("carts/**", "carts/{region}", "23:1", "remove `per_region`"),
    ("per_region = true", "per_region = false", "24:1", "which region a name belongs to"),
    ("per_region = true", "per_region = 'yes'", "23:14", "`true` or `false`"),
    ("region = \"eu\"", "", "23:1", "this client has no region"),
    ("region = \"eu\"", "region = 'EU'", "24:1", "set `region` to one of eu, us"),
    ("\"both\"", "'all'", "25:18", "unknown phase `all`"),
    ("phase = \"both\", ", "", "25:8", "has no phase"),
    ("eu = \"global\", ", "", "25:36", "exactly eu, us"),
    ("eu = \"global\"", "eu = 'eu'", "25:36", "current engines"),
    ("eu = \"global\"", "eu = 'us'", "25:8", "`eu` and `us` share an engine"),
    ("max_ttl = \"2m\"", "move = { phase = 'old', regions = { eu = 'eu' } }", "15:35", "global route regional"),
];

#[test]
fn each_mistake_is_reported_once_with_position_and_without_secrets() {
    let mut wrong = Vec::new();
    for (old, new, position, part) in MISTAKES {
        let mut problems = read(edited(old, new)).err().unwrap_or_default();
        problems.retain(|problem| !problem.contains("cannot serve this route"));
        let is_expected = |problem: &str| {
            problem.starts_with(&format!("{position}: "))
                && problem.contains(part)
                && !problem.contains("sesame")
        };
        if !matches!(&problems[..], [only] if is_expected(only)) {
            wrong.push(format!("{new:?} at {position}: {problems:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn all_problems_are_reported_in_order() {
    let text = edited("\"both\"", "'bth'").replace("\"PASSWORD\"", "'UNSET'").replace("\"90s\"", "'soon'");
    let lines: Vec<_> =
        read(text).unwrap_err().iter().map(|p| p.split(':').next().unwrap().to_owned()).collect();
    assert_eq!(lines, ["6", "14", "16", "25"]);
}

#[test]
fn rules_that_depend_on_server_settings_are_not_errors() {
    let file = read(edited("\"90s\"", "'1ms'")).unwrap();
    assert_eq!(file.unmet.iter().map(|problem| problem.line).collect::<Vec<_>>(), [Some(14), Some(16)]);
    let problems =
        read("engines.a.url = 'x:'\nroutes = [{ pattern = '**', engine = 'a', ttl = '2d' }]").unwrap_err();
    assert_eq!(problems, ["2:49: `ttl` of 48h is outside the range of the engine `a`; use 100ms to 24h"]);
}

#[test]
fn unusable_files_and_limits_name_the_cause() {
    let repeated = |count: usize, line: &str| -> String {
        (0..count).map(|n| line.replace('N', &n.to_string())).collect()
    };
    let routes = |count| {
        format!("engines.a.url = 'x:'\n{}", repeated(count, "[[routes]]\npattern = 'N'\nengine = 'a'\n"))
    };
    assert_eq!(read(routes(1000)).unwrap().config.metric_groups.len(), GROUPS_MAX);
    for (bytes, cause) in [
        (Vec::new(), "1:1: the file has no engines"),
        (b"# ok\n# caf\xe9".to_vec(), "line 2, column 6 has a byte that is not valid UTF-8"),
        (SHOP.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16 without a byte order mark"),
        (vec![b'#'; 1024 * 1024 + 1], "limit of 1 MiB"),
        (format!("a = {}", "[".repeat(10_000)).into(), "invalid TOML"),
        ("engines.a.url = 'x:'\n[routes]".into(), "`[[routes]]`"),
        (routes(1001).into(), "at most 1000"),
        (repeated(257, "engines.eN.url = 'x:N'\n").into(), "at most 256"),
        (format!("{}[metrics]\ngroups = [{}]", routes(1), repeated(101, "'N',")).into(), "at most 100"),
    ] {
        let problems = read(bytes).unwrap_err();
        assert!(problems.iter().any(|problem| problem.contains(cause)), "{cause}: {problems:?}");
    }
    assert_eq!(read(repeated(500, "keyN = 1\n")).unwrap_err().len(), 100);
}

#[test]
fn relative_sqlite_paths_resolve_against_the_symlink_target() {
    let directory = TempDir::new().unwrap();
    let (real, link) = (directory.path().join("a?%"), directory.path().join("link.toml"));
    fs::create_dir(&real).unwrap();
    std::os::unix::fs::symlink(real.join("leasehold.toml"), &link).unwrap();
    let base = format!("{}/a%3F%25", directory.path().canonicalize().unwrap().display());
    for (url, expected) in [
        ("sqlite:./b%20c.db?mode=rw", "sqlite:BASE/b c.db?mode=rw"),
        ("sqlite3://data/b.db", "sqlite3:BASE/data/b.db"),
        ("sqlite:///b.db", "sqlite:///b.db"),
        ("sqlite::memory:", "sqlite::memory:"),
        ("sqlite:", "sqlite:"),
    ] {
        fs::write(&link, format!("engines.a.url = '{url}'\nroutes = [{{ pattern = '**', engine = 'a' }}]"))
            .unwrap();
        assert_eq!(Config::load(&link).unwrap().engines["a"].0, expected.replace("BASE", &base));
    }
}

#[test]
fn a_pattern_in_another_syntax_is_only_a_warning() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("leasehold.toml");
    fs::write(&path, "engines.a.url = 'memory:'\n[[routes]]\npattern = 'pay/'\nengine = 'a'").unwrap();
    let file = ConfigFile::read_with(&path, None, &|_| None).unwrap();
    let [warning] = &file.warnings[..] else { panic!("{:?}", file.warnings) };
    assert_eq!(warning.line, Some(3));
    assert!(warning.message.ends_with("did you mean `pay/**`?"), "{warning}");
}
