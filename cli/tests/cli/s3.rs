//! The command on MinIO, with credentials from the environment that have only the policy in the manual.

mod boto3;

use leasehold_testkit::s3::{Kind, S3};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::{Ended, Running, World};

const PAGE: &str = include_str!("../../../docs/engines/s3.md");

/// The manual's policy, for the bucket and the prefix of these tests.
fn policy() -> Value {
    let (_, rest) = PAGE.split_once("```json\n").unwrap();
    let (policy, _) = rest.split_once("```").unwrap();
    serde_json::from_str(
        &policy.replace("my-bucket/leasehold", "my-bucket/app").replace("my-bucket", "leasehold"),
    )
    .unwrap()
}

/// A machine whose variables name the store, and credentials that are limited by a policy.
struct User {
    world: World,
    variables: Vec<(&'static str, String)>,
}

impl User {
    fn new(store: &S3, policy: &Value) -> Self {
        let mut variables = store.credentials_for(&policy.to_string()).unwrap().to_vec();
        variables.extend([
            ("LEASEHOLD_ENGINE", "s3://leasehold/app?timeout=60s".into()),
            ("AWS_ENDPOINT_URL_S3", store.url()),
            ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ]);
        Self { world: World::new(), variables }
    }

    fn start(&self, arguments: &[&str]) -> Running {
        let mut command = self.world.leasehold(arguments);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.envs(self.variables.clone());
        Running::start(command)
    }

    fn ran(&self, line: &str) -> Ended {
        self.start(&line.split(' ').collect::<Vec<_>>()).end()
    }

    /// The output of a command that must succeed.
    fn output(&self, line: &str) -> String {
        let ended = self.ran(line);
        assert_eq!(ended.code(), 0, "{line}: {ended:?}");
        ended.out
    }
}

#[test]
#[ignore = "long: needs MinIO"]
fn the_documented_policy_is_enough_for_jobs_elections_and_the_doctor() {
    let store = S3::start_kind(Kind::Minio).unwrap();
    let user = User::new(&store, &policy());
    let job = "run --once-for monday Reports/Daily -- echo done";
    assert_eq!([user.output(job), user.output(job)], ["done\n", ""]);
    assert!(user.output("history").contains("Reports/Daily"));

    let mut steps = user.world.fifo("steps");
    let script = "echo $LEASEHOLD_TOKEN > steps; exec sleep 600";
    let stand = |address| user.start(&["elect", "e", "--address", address, "--", "sh", "-c", script]);
    let mut term_of = |address: &str| {
        let token: u64 = steps.line().parse().unwrap();
        let leader = user.output("leader e");
        assert!(leader.starts_with(&format!("{address}\t{token}\t")), "{leader}");
        token
    };
    let resign = |leader: Running| {
        leader.signal(Signal::SIGTERM);
        leader.end();
    };
    let one = stand("one");
    let first = term_of("one");
    let two = stand("two");
    resign(one);
    let second = term_of("two");
    assert!(second > first, "{second} after {first}");
    resign(two);

    assert_eq!(user.output("ls --json"), "[]\n");
    let report = user.output("doctor");
    assert!(report.contains("the tokens rose") && !report.contains("allow s3:"), "{report}");
}

#[test]
#[ignore = "long: needs MinIO"]
fn a_missing_right_is_named_with_its_action_and_resource() {
    let store = S3::start_kind(Kind::Minio).unwrap();
    for (action, line, grant) in [
        ("s3:PutObject", "run a -- true", "s3:PutObject and s3:GetObject on arn:aws:s3:::leasehold/app/*"),
        ("s3:GetObject", "run a -- true", "s3:GetObject on arn:aws:s3:::leasehold/app/*"),
        ("s3:ListBucket", "ls", "s3:ListBucket on arn:aws:s3:::leasehold"),
    ] {
        let mut policy = policy();
        let denial = json!({ "Effect": "Deny", "Action": action, "Resource": "arn:aws:s3:::*" });
        policy["Statement"].as_array_mut().unwrap().push(denial);
        let user = User::new(&store, &policy);
        let (refused, report) = (user.ran(line), user.ran("doctor").all());
        assert!(refused.code() != 0 && refused.err.contains(grant), "{action}: {refused:?}");
        // The report wraps its lines.
        let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(report.contains(grant), "{action}: {report}");
        if action == "s3:PutObject" {
            assert_eq!(user.output("ls --json"), "[]\n");
        }
    }
}
