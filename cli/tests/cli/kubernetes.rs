//! Follows docs/kubernetes.md on a real API server, then runs the command of each manifest as its pod would. Also `prune`.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::process::Command;

use leasehold_testkit::events::until;
use leasehold_testkit::kubernetes::{Kubernetes, User};
use leasehold_testkit::mock::{HttpMock, response, response_with};
use leasehold_testkit::prometheus::Endpoint;
use leasehold_testkit::redis::Redis;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::docs::examples::root;
use crate::docs::guides::Terminal;
use crate::support::{Running, World};

const IMAGE: &str = concat!("leasehold:", env!("CARGO_PKG_VERSION"));

#[test]
fn the_guide_and_the_manifest_name_the_current_image() {
    for (file, before) in [("docs/kubernetes.md", "--from="), ("deploy/kubernetes/service.yaml", "image: ")] {
        assert!(
            fs::read_to_string(root().join(file)).unwrap().contains(&format!("{before}{IMAGE}")),
            "{file}"
        );
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn prune_prints_what_it_deletes_and_a_dry_run_only_lists() {
    let lease = |name: &str| {
        let record =
            json!({"leasehold": 1, "name": name, "revision": "r", "token": 1, "capacity": 1, "claims": []});
        let annotations = json!({"leasehold/record": record.to_string()});
        json!({"metadata": {"name": name, "uid": "u", "resourceVersion": "1", "annotations": annotations}})
    };
    let list = json!({"kind": "LeaseList", "items": (["order-1", "order-2", "other"].map(lease))});
    let server = HttpMock::start(move |request| match request.uri().path().rsplit('/').next() {
        Some("leases") => response_with(200, &[("date", "Sun, 09 Sep 2001 01:46:40 GMT")], &list),
        Some("order-2") => response(409, json!({"kind": "Status"})),
        _ => response(200, json!({"kind": "Status", "status": "Success"})),
    });
    let world = World::new();
    let kubeconfig = json!({
        "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", server.addr())}}],
    });
    fs::write(world.path("k"), kubeconfig.to_string()).unwrap();
    let routes =
        "engines.k.url = 'kubernetes://locks?kubeconfig=k'\nroutes = [{pattern = '**', engine = 'k'}]";
    fs::write(world.path("routes.toml"), routes).unwrap();
    for (line, code, out, words, requests) in [
        (
            "--engine k8s://locks?kubeconfig=k prune order --dry-run",
            0,
            "order-1\norder-2\n",
            "would delete 2",
            1,
        ),
        ("--config routes.toml prune", 0, "order-1\nother\n", "deleted 2", 4),
        ("--config routes.toml prune --older-than 1s", 64, "", "at least 10s", 0),
        ("--engine s3://a:b@locks?endpoint=http://127.0.0.1:1 prune", 64, "", "lifecycle rule", 0),
        ("prune", 64, "", "only Kubernetes Leases", 0),
    ] {
        let ended = world.ran(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(
            (ended.code(), &*ended.out, server.take_requests().len()),
            (code, out, requests),
            "{ended:?}"
        );
        assert!(ended.err.contains(words), "{ended:?}");
    }
}

/// A cluster on which a user has followed the guide.
struct Deployed {
    cluster: Kubernetes,
    terminal: Terminal,
    _redis: Redis,
}

/// A container's command, running without a container.
struct Pod {
    process: Running,
    container: Value,
    /// Stands for the container's port.
    endpoint: Endpoint,
}

impl Deployed {
    fn new() -> Self {
        let (terminal, redis) = (Terminal::new(), Redis::start().unwrap());
        let cluster = Kubernetes::start().unwrap();
        // The guide starts without the testkit's namespace and Role.
        cluster.ctl(["delete", "role,rolebinding", "leasehold"]).unwrap();
        cluster.delete_namespace("locks").unwrap();
        let world = &terminal.world;
        symlink(cluster.ctl_command(User::Admin).unwrap().get_program(), world.path("bin/kubectl")).unwrap();
        symlink(root().join("deploy"), world.path("deploy")).unwrap();
        fs::create_dir(world.path(".kube")).unwrap();
        fs::write(world.path(".kube/config"), cluster.ctl(["config", "view", "--flatten"]).unwrap()).unwrap();
        fs::write(world.path("engine"), redis.url()).unwrap();
        let (chain, key) = cluster.certificates().server();
        fs::copy(chain, world.path("chain.pem")).unwrap();
        fs::copy(key, world.path("key.pem")).unwrap();
        terminal.follow("docs/kubernetes.md", &[]);
        cluster.await_right("system:serviceaccount:locks:leasehold", "locks", "create", true).unwrap();
        Self { cluster, terminal, _redis: redis }
    }

    /// Starts the first container of an object's pod template. A private `/run` has its Secrets and its account's files.
    fn start(&self, object: &str, template: &str) -> Pod {
        let path = format!("--output=jsonpath={{{template}.spec}}");
        let pod: Value = serde_json::from_str(&self.cluster.ctl(["get", object, &path]).unwrap()).unwrap();
        let (container, endpoint) = (pod["containers"][0].clone(), Endpoint::reserve().unwrap());
        let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap().to_owned();

        let mut script = "mount -t tmpfs none /run; mkdir -p /run/secrets/kubernetes.io\n".to_owned();
        if pod["automountServiceAccountToken"] != false {
            let files = self.cluster.service_account("locks", &text(&pod["serviceAccountName"])).unwrap();
            script += &format!("ln -s {} /var/run/secrets/kubernetes.io/serviceaccount\n", files.display());
        }
        for mount in items(&container["volumeMounts"]) {
            let volume = items(&pod["volumes"]).into_iter().find(|volume| volume["name"] == mount["name"]);
            let secret = text(&volume.unwrap()["secret"]["secretName"]);
            let data = self.cluster.ctl(["get", "secret", &secret, "--output=jsonpath={.data}"]).unwrap();
            let directory = text(&mount["mountPath"]);
            for (name, content) in serde_json::from_str::<Value>(&data).unwrap().as_object().unwrap() {
                script += &format!("mkdir -p {directory}; echo {content} | base64 -d > {directory}/{name}\n");
            }
        }

        let mut command = Command::new("unshare");
        command.args(["-Urm", "sh", "-ec", &format!("{script}exec \"$@\""), "sh"]).process_group(0);
        self.terminal.inherit(&mut command);
        command.env("HOME", "/nonexistent").env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
        command.env("KUBERNETES_SERVICE_PORT", self.cluster.port().to_string());
        let port = format!(":{}", container["ports"][0]["containerPort"]);
        let mut words: Vec<_> = items(&container["command"]).iter().map(text).collect();
        words.iter_mut().filter(|word| **word == port).for_each(|word| *word = endpoint.addr().to_string());
        for variable in items(&container["env"]) {
            // The only field that the manifests refer to is the pod's address.
            let (name, value) = (text(&variable["name"]), variable["value"].as_str().unwrap_or("127.0.0.1"));
            words.iter_mut().for_each(|word| *word = word.replace(&format!("$({name})"), value));
            command.env(name, value);
        }
        command.args(words);
        Pod { process: Running::start(command), container, endpoint }
    }

    /// Runs a script in the user's shell, and returns its output.
    fn output(&self, script: &str) -> String {
        self.terminal.start(script).end().out
    }

    async fn passes_probes(&self, pod: &Pod) {
        for probe in ["livenessProbe", "readinessProbe"] {
            let get = &pod.container[probe]["httpGet"];
            assert_eq!(get["port"], pod.container["ports"][0]["name"]);
            let [scheme, path] = ["scheme", "path"].map(|key| get[key].as_str().unwrap());
            let curl =
                format!("curl -sk -o /dev/null -w '%{{http_code}}' {scheme}://{}{path}", pod.endpoint.addr());
            until(probe, async || self.output(&curl) == "200").await;
        }
    }
}

#[test]
#[ignore = "long: needs kube-apiserver"]
fn the_manifests_are_valid_and_meet_the_restricted_pod_security_standard() {
    let cluster = Kubernetes::start().unwrap();
    cluster.ctl(["label", "namespace", "locks", "pod-security.kubernetes.io/warn=restricted"]).unwrap();
    cluster.ctl(["delete", "role,rolebinding", "leasehold"]).unwrap();
    let files = fs::read_dir(root().join("deploy/kubernetes")).unwrap().map(|entry| entry.unwrap().path());
    let manifests: Vec<_> = files.map(|path| fs::read_to_string(path).unwrap()).collect();
    assert_eq!(manifests.len(), 4);
    let all = manifests.join("---\n");
    for _ in 0..2 {
        cluster.apply(&all).unwrap();
    }
    let privileged = all.replace("allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true");
    assert!(cluster.apply(&privileged).unwrap_err().to_string().contains("PodSecurity"));
}

#[tokio::test]
#[ignore = "long: needs kube-apiserver and user namespaces"]
async fn each_manifests_command_works_with_the_rights_and_secrets_of_the_guide() {
    let deployed = Deployed::new();
    let leasehold = |words: &str| deployed.output(&format!("leasehold --engine kubernetes://locks {words}"));

    deployed.terminal.script("bin/my-report", "echo sent");
    let jobs = [(); 2].map(|()| deployed.start("cronjob/report", ".spec.jobTemplate.spec.template"));
    let ended = jobs.map(|job| job.process.end());
    assert!(ended.iter().all(|ended| ended.code() == 0), "{ended:?}");
    assert_eq!(ended.map(|ended| ended.out).concat(), "sent\n");
    assert!(leasehold("history").contains("exit 0"));
    let idle = deployed.output("leasehold --engine kubernetes:// ls none/ 2>&1");
    assert!(idle.contains("on kubernetes (from"), "{idle}");

    let mut terms = deployed.terminal.world.fifo("terms");
    deployed.terminal.script("bin/my-scheduler", "echo $LEASEHOLD_TOKEN > terms; exec sleep 600");
    let leader = deployed.start("deployment/scheduler", ".spec.template");
    let first: u64 = terms.line().parse().unwrap();
    let mut standby = deployed.start("deployment/scheduler", ".spec.template");
    standby.process.says("waiting");
    deployed.passes_probes(&leader).await;
    deployed.passes_probes(&standby).await;
    assert!(leasehold("leader scheduler").starts_with(&format!("127.0.0.1:8080\t{first}\t")));
    leader.process.signal(Signal::SIGTERM);
    assert!(terms.line().parse::<u64>().unwrap() > first);

    if cfg!(feature = "server") {
        let replica = deployed.start("deployment/leasehold", ".spec.template");
        deployed.passes_probes(&replica).await;
        let url = format!("https://{}/v1/acquire", replica.endpoint.addr());
        let held = deployed.output(&format!(
            r#"curl -sk {url} --oauth2-bearer "$(cat shop.token)" --json '{{"name": "shop/cart"}}'"#
        ));
        assert!(held.contains(r#""state":"held""#), "{held}");
    }
}
