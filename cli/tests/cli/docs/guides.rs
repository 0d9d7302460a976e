//! Runs the `sh` blocks of the README and the guides in a shell, in the order of their page, and compares what they print.
//!
//! A block must succeed, unless it ends with the comment `# exits with N`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::process::Command;

use leasehold_testkit::etcd::Etcd;
use leasehold_testkit::postgres::Postgres;
use leasehold_testkit::redis::Redis;

use super::examples::root;
use crate::support::{Running, World};

#[test]
fn readme() {
    let terminal = Terminal::new();
    // `.ci/install` runs the first command with the real Cargo, and `cargo quicktest` is what runs this test.
    terminal.script("bin/cargo", r#"[ "$*" = quicktest ] || exec "$@""#);
    for script in ["deploy.sh", "send-report"] {
        terminal.script(script, "echo $LEASEHOLD_NAME >> ran");
    }
    let engine = "postgres://app@db/app";
    terminal.follow("README.md", &[(engine, "sqlite:".into())]);
    let crontab = blocks_in("README.md", "crontab").replace(engine, "sqlite:");
    let command = crontab.splitn(6, ' ').last().unwrap();
    assert_eq!([(); 2].map(|()| terminal.start(command).end().code()), [0, 0]);
    assert_eq!(terminal.world.read("ran"), "staging\nreport\n");
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn choosing_an_engine() {
    Terminal::new().follow("docs/choosing-an-engine.md", &[]);
}

#[test]
fn concepts() {
    let terminal = Terminal::new();
    terminal.follow("docs/concepts.md", &[]);
    assert_eq!(terminal.world.read("stock"), "8\n");
}

#[test]
fn reference_of_locks() {
    Terminal::new().follow("docs/reference/locks.md", &[]);
}

#[test]
#[ignore = "needs postgres"]
fn recipes() {
    let (terminal, server) = (Terminal::new(), Postgres::start().unwrap());
    // `migrations.rs` runs the real Alembic.
    terminal.script("bin/alembic", "echo $LEASEHOLD_NAME >> ran");
    terminal.script("server", "echo server >> ran");
    terminal.follow("docs/recipes.md", &[("postgres://app@db.example.com/app", server.url())]);
    assert_eq!(terminal.world.read("ran"), "migrate\nserver\n");
}

#[test]
#[ignore = "needs redis, etcd"]
fn configuration() {
    let (terminal, etcd) = (Terminal::new(), Etcd::start().unwrap());
    let (eu, us) = (Redis::builder().user("app", "on >secret ~* &* +@all"), Redis::start().unwrap());
    let eu = eu.start().unwrap();
    let file = blocks_in("docs/configuration.md", "toml")
        .replace("etcd-1,etcd-2,etcd-3", &etcd.addr().to_string())
        .replace("rediss:", "redis:")
        .replace("redis.eu.example.com", &eu.addr().to_string());
    fs::write(terminal.world.path("leasehold.toml"), file).unwrap();
    fs::create_dir(terminal.world.path("secrets")).unwrap();
    fs::write(terminal.world.path("secrets/redis-us"), us.url()).unwrap();
    terminal.follow("docs/configuration.md", &[("leasehold ", "REDIS_EU_PASSWORD=secret leasehold ".into())]);
}

fn deploying_terminal() -> Terminal {
    let terminal = Terminal::for_jobs("docs/deployments.md");
    for script in ["deploy.sh", "smoke-test.sh", "migrate.sh", "restart.sh", "check-health.sh"] {
        terminal.script(script, "echo $LEASEHOLD_NAME >> ran");
    }
    terminal
}

#[test]
fn deployments() {
    let terminal = deploying_terminal();
    terminal.follow("docs/deployments.md", &[]);
    assert_eq!(terminal.world.read("ran"), "staging\nmigrate\nrestart\nrestart\n");

    terminal.script("check-health.sh", "false");
    let restart = shell_blocks("docs/deployments.md").pop().unwrap().code.replace("--wait 30m", "--no-wait");
    let on = |host: &str| terminal.start(&restart.replace("$(hostname)", host)).end().code();
    assert_eq!([on("one"), on("two"), on("one")], [1, 75, 1]);
    terminal.script("check-health.sh", "true");
    assert_eq!([on("one"), on("two")], [0, 0]);
}

#[test]
fn deployments_in_ci() {
    let terminal = deploying_terminal();
    let yaml = blocks_in("docs/deployments.md", "yaml");
    let steps = yaml.lines().filter_map(|line| line.trim().strip_prefix("- "));
    let steps: Vec<_> = steps.map(|step| step.trim_start_matches("run: ")).collect();
    let script = steps.join("\n").replace("exec ", "");
    let variables = "GITHUB_RUN_ID=1 GITHUB_ACTOR=a CI_JOB_ID=2 GITLAB_USER_LOGIN=b CI_PIPELINE_URL=c";
    let ended = terminal.start(&format!("{variables}\n{script}\nleasehold run -n staging true")).end();
    assert_eq!((ended.code(), &*terminal.world.read("ran")), (0, "staging\nstaging\nstaging\n"), "{ended:?}");
}

#[test]
fn election() {
    let terminal = Terminal::for_jobs("docs/election.md");
    let mut started = terminal.world.fifo("started");
    terminal.script("scheduler", "echo > started; exec sleep 600");
    let blocks = shell_blocks("docs/election.md");
    let (elect, others) = blocks.split_first().unwrap();
    let _leader = terminal.start(&format!("exec {}", elect.code));
    started.line();
    for block in others {
        terminal.check(block, &[]);
    }
}

#[test]
fn fencing() {
    let terminal = Terminal::new();
    terminal.follow("docs/fencing.md", &[]);
    // The tests of the crate `leasehold-examples` run this SQL.
    assert!(terminal.world.read("fence.sql").contains("CREATE TABLE IF NOT EXISTS leasehold_fence"));
    assert!(terminal.world.read("triggers.sql").contains("leasehold_fence_stock_raise"));
}

#[test]
#[ignore = "needs redis, etcd"]
fn migrating() {
    let (terminal, redis, etcd) = (Terminal::new(), Redis::start().unwrap(), Etcd::start().unwrap());
    terminal.script("report.sh", "echo $LEASEHOLD_NAME >> ran");
    let hosts =
        [("cache.example.com", redis.addr().to_string()), ("etcd.example.com", etcd.addr().to_string())];
    terminal.follow("docs/migrating.md", &hosts);
    assert_eq!(terminal.world.read("ran"), "report\nreport\n");
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn monitoring() {
    let terminal = Terminal::new();
    terminal.script("backup.sh", "true");
    terminal.follow("docs/monitoring.md", &[("/var/lib/prometheus/node-exporter", ".".into())]);
    assert!(terminal.world.read("backup.prom").contains("leasehold_run_last_exit_code"));
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn service_access() {
    let terminal = Terminal::new();
    fs::write(terminal.world.path("tokens.json"), blocks_in("docs/service-access.md", "json")).unwrap();
    terminal.follow("docs/service-access.md", &[]);
    let tokens = terminal.world.read("tokens.json");
    assert!(tokens.contains("shop/") && !tokens.contains("ba7816bf8f01"), "{tokens}");
}

#[test]
fn scheduled_jobs() {
    Terminal::for_jobs("docs/scheduled-jobs.md").follow("docs/scheduled-jobs.md", &[]);
}

#[test]
#[ignore = "needs redis"]
fn troubleshooting() {
    let terminal = Terminal::new();
    let evicting = Redis::builder().option("maxmemory", "100mb").option("maxmemory-policy", "allkeys-lru");
    let redis = evicting.start().unwrap();
    let mut stuck = terminal.world.fifo("stuck");
    let _holder = terminal
        .start("exec leasehold run report --ttl 12s -c 'echo $LEASEHOLD_TOKEN > stuck; exec sleep 600'");
    let token = ("1798404378647612", stuck.line());
    let mut waiter = terminal.start("exec leasehold run report true");
    waiter.says("waiting for `report`");
    terminal.follow("docs/troubleshooting.md", &[token, ("cache.example.com", redis.addr().to_string())]);
    assert_eq!(waiter.end().code(), 0);
}

#[test]
fn only_numbers_hosts_spacing_and_skipped_lines_may_differ() {
    let shown = "held by web1:47 for 4 min 2 s\n...\nend";
    assert!(matches(shown, "held  by vm:9 for 10 ms\na\nb\nend"));
    for printed in
        ["held by vm:9 for\nend", "taken by vm:9 for 1 s\nend", "held by vm:9 for 1 s\nend\nmore", ""]
    {
        assert!(!matches(shown, printed), "{printed}");
    }
}

/// A shell block, and the `text` block that follows it.
pub(crate) struct Block {
    pub(crate) code: String,
    pub(crate) output: Option<String>,
}

pub(crate) fn shell_blocks(page: &str) -> Vec<Block> {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let all: Vec<_> = text.split("```").skip(1).step_by(2).collect();
    let block = |at: usize| {
        let output = all.get(at + 1).and_then(|next| next.strip_prefix("text\n")).map(str::to_owned);
        Some(Block { code: all[at].strip_prefix("sh\n")?.to_owned(), output })
    };
    let blocks: Vec<_> = (0..all.len()).filter_map(block).collect();
    assert!(!blocks.is_empty(), "{page} has no shell block");
    blocks
}

/// All of a page's blocks in one language, joined.
fn blocks_in(page: &str, language: &str) -> String {
    let text = fs::read_to_string(root().join(page)).unwrap();
    text.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix(language)).collect()
}

/// The shell of a new user, who has installed the command and uses its default engine.
pub(crate) struct Terminal {
    pub(crate) world: World,
    names_engine: bool,
}

impl Terminal {
    pub(crate) fn new() -> Self {
        let world = World::new();
        fs::create_dir(world.path("bin")).unwrap();
        symlink(env!("CARGO_BIN_EXE_leasehold"), world.path("bin/leasehold")).unwrap();
        Self { world, names_engine: false }
    }

    /// The shell of a reader who has named the engine, as this page tells its readers to.
    pub(crate) fn for_jobs(page: &str) -> Self {
        assert!(
            fs::read_to_string(root().join(page)).unwrap().contains("`export LEASEHOLD_ENGINE=sqlite:`"),
            "{page}"
        );
        Self { names_engine: true, ..Self::new() }
    }

    /// Creates a program that a page calls.
    pub(crate) fn script(&self, name: &str, code: &str) {
        let path = self.world.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // A child process writes it. A file that this process had open could be busy in another test's fork.
        let write = Command::new("sh")
            .args(["-c", r#"printf '#!/bin/sh\n%s\n' "$0" > "$1""#, code])
            .arg(&path)
            .status();
        assert!(write.unwrap().success());
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    pub(crate) fn start(&self, code: &str) -> Running {
        let mut shell = Command::new("sh");
        self.inherit(shell.args(["-ec", code]).process_group(0));
        Running::start(shell)
    }

    /// Gives a command this shell's directory and variables. It finds no Kubernetes cluster of the machine.
    pub(crate) fn inherit(&self, command: &mut Command) {
        self.world.at_home(command);
        command.env("PATH", format!("{}:/usr/bin:/bin", self.world.path("bin").display()));
        command.env_remove("LEASEHOLD_ENGINE").env_remove("KUBECONFIG").env_remove("KUBERNETES_SERVICE_HOST");
        command.envs(self.names_engine.then_some(("LEASEHOLD_ENGINE", "sqlite:")));
    }

    /// Checks every shell block of a page. `hosts` has the address of the test's server for each host that the page names.
    pub(crate) fn follow(&self, page: &str, hosts: &[(&str, String)]) {
        let blocks = shell_blocks(page);
        for (host, _) in hosts {
            assert!(blocks.iter().any(|block| block.code.contains(host)), "{page} does not name {host}");
        }
        for block in blocks {
            self.check(&block, hosts);
        }
    }

    pub(super) fn check(&self, block: &Block, hosts: &[(&str, String)]) {
        let code = hosts.iter().fold(block.code.clone(), |code, (host, address)| code.replace(host, address));
        assert!(!code.contains("example.com"), "the test has no server for {code}");
        let expected =
            code.split_once("# exits with ").map_or(0, |(_, number)| number.trim().parse().unwrap());
        let ended = self.start(&format!("exec 2>&1\n{code}")).end();
        assert_eq!(ended.code(), expected, "{code}{}", ended.out);
        if let Some(shown) = &block.output {
            assert_prints(shown, &ended.out.replace(self.world.path("").to_str().unwrap(), "/home/ann/"));
        }
    }
}

/// Compares output with what a page shows. Numbers, durations, `HOST:PID` and spacing may differ, and a line `...` stands for any lines.
pub(crate) fn assert_prints(shown: &str, printed: &str) {
    assert!(matches(shown, printed), "the page shows:\n{shown}\nbut the command printed:\n{printed}");
}

fn matches(shown: &str, printed: &str) -> bool {
    fn lines_match(shown: &[String], printed: &[String]) -> bool {
        match shown.split_first() {
            None => printed.is_empty(),
            Some((line, rest)) if line == "..." => {
                (0..=printed.len()).any(|at| lines_match(rest, &printed[at..]))
            }
            Some((line, rest)) => printed.first() == Some(line) && lines_match(rest, &printed[1..]),
        }
    }
    let lines = |text: &str| text.lines().map(normalized).collect::<Vec<_>>();
    lines_match(&lines(shown), &lines(printed))
}

/// A line without the parts that differ from run to run.
fn normalized(line: &str) -> String {
    let is_number =
        |text: &str| text.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<f64>().is_ok();
    let mut words: Vec<String> = Vec::new();
    for word in line.split_whitespace() {
        let bare = word.trim_end_matches([',', ';', ')']);
        let is_unit = ["ms", "s", "min", "h"].contains(&bare);
        if is_number(bare) || is_unit {
            // One duration can have several numbers.
            if words.last().is_none_or(|last| last != "N") {
                words.push("N".to_owned());
            }
        } else if bare.rsplit_once(':').is_some_and(|(_, pid)| is_number(pid)) {
            words.push("HOST:PID".to_owned());
        } else {
            words.push(word.replace(|c: char| c.is_ascii_digit(), ""));
        }
    }
    words.join(" ")
}
