//! Reads kubeconfig files by kubectl's rules. No error quotes a value that could be a secret.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use leasehold_core::url::suggestion;
use leasehold_core::{Error, ErrorKind, Result};
use serde_json::{Value, json};

use super::access::{self, Access, Login, Source};
use super::exec::Plugin;
use super::file::read_text;
use super::tls::{Pem, Tls};
use super::yaml;
use crate::error::invalid;

/// The unsupported keys of a cluster or a user, with the remedy for each. They are refused instead of ignored, because they
/// change the identity of the client or how it connects.
const UNSUPPORTED: [(&[&str], &str); 5] = [
    (&["auth-provider"], "use an `exec` plug-in, such as kubelogin or gke-gcloud-auth-plugin"),
    (&["proxy-url"], "connect directly, or through `kubectl proxy`"),
    (&["as", "as-uid", "as-groups", "as-user-extra"], "use a context without impersonation"),
    (&["username", "password"], "use a token, a client certificate or an `exec` plug-in"),
    (&["<<"], "write the merged keys out, as `kubectl config view --flatten` does"),
];

/// A map in a kubeconfig.
#[derive(Clone, Copy)]
struct Section<'a> {
    fields: &'a Value,
    /// The directory of its file, to which its paths are relative.
    directory: &'a Path,
}

impl<'a> Section<'a> {
    fn text(self, key: &str) -> Option<&'a str> {
        self.fields[key].as_str().filter(|text| !text.is_empty())
    }

    /// Whether a flag is set. kubectl reads YAML 1.1, in which `yes`, `y` and `on` also mean true.
    fn is_on(self, key: &str) -> bool {
        let is_true = |text: &str| ["true", "yes", "y", "on"].contains(&&*text.to_ascii_lowercase());
        self.fields[key] == true || self.text(key).is_some_and(is_true)
    }

    fn child(self, key: &str) -> Option<Self> {
        Some(Self { fields: self.fields.get(key).filter(|fields| !fields.is_null())?, ..self })
    }

    fn items(self, key: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.fields[key].as_array().into_iter().flatten().map(move |fields| Self { fields, ..self })
    }

    fn path(self, key: &str) -> Option<PathBuf> {
        self.text(key).map(|path| self.directory.join(path))
    }

    /// The value of `KEY-data`, or else the file `KEY`.
    fn pem(self, key: &str) -> Result<Option<Pem>> {
        let Some(data) = self.text(&format!("{key}-data")) else { return Ok(self.path(key).map(Pem::File)) };
        let data = STANDARD.decode(data.split_whitespace().collect::<String>());
        Ok(Some(Pem::Data(data.map_err(|_| invalid(format!("`{key}-data` is not base64; correct it")))?)))
    }

    fn refuse_unsupported(self) -> Result<()> {
        let is_set =
            |key: &&&str| ![Value::Null, json!(""), json!([]), json!({})].contains(&self.fields[**key]);
        for (keys, remedy) in UNSUPPORTED {
            if let Some(key) = keys.iter().find(is_set) {
                let message = format!("leasehold does not support `{key}` in a kubeconfig; {remedy}");
                return Err(Error::new(ErrorKind::Unsupported, "connect", message));
            }
        }
        Ok(())
    }
}

/// Loads the named context from these files, or else their current context. If several files define the same name or a
/// `current-context`, the first file wins.
pub(super) fn load(files: Vec<PathBuf>, context: Option<&str>) -> Result<Access> {
    let parsed = files.iter().map(|file| parse(file)).collect::<Result<Vec<_>>>()?;
    let roots = parsed
        .iter()
        .zip(&files)
        .map(|(fields, file)| Section { fields, directory: file.parent().unwrap_or(file) });
    let access = resolve(&roots.collect::<Vec<_>>(), &files, context);
    access.map_err(|error| error.with("kubeconfig", access::list(&files)))
}

fn parse(file: &Path) -> Result<Value> {
    let text = read_text("the kubeconfig", file, yaml::BYTES_MAX as u64)?;
    yaml::parse(&text).map_err(|why| invalid(format!("the kubeconfig `{}` {why}", file.display())))
}

/// The `context`, `cluster` or `user` of this name.
fn find<'a>(roots: &[Section<'a>], kind: &str, name: &str) -> Result<Section<'a>> {
    let list = format!("{kind}s");
    let entries: Vec<_> = roots.iter().flat_map(|root| root.items(&list)).collect();
    let Some(entry) = entries.iter().find(|entry| entry.text("name") == Some(name)) else {
        let remedy = suggestion(name, entries.iter().filter_map(|entry| entry.text("name")), "add it");
        return Err(invalid(format!("the kubeconfig has no {kind} `{name}`; {remedy}")));
    };
    let section = Section { fields: &entry.fields[kind], ..*entry };
    section.refuse_unsupported().map(|()| section)
}

fn resolve(roots: &[Section<'_>], files: &[PathBuf], name: Option<&str>) -> Result<Access> {
    let name = name.or_else(|| roots.iter().find_map(|root| root.text("current-context")));
    let name = name.ok_or_else(|| {
        invalid("the kubeconfig has no `current-context`; name a context with `?context=NAME`")
    })?;
    let context = find(roots, "context", name)?;
    let cluster = find(roots, "cluster", context.text("cluster").unwrap_or_default())?;
    let user = context.text("user").map(|user| find(roots, "user", user)).transpose()?;
    let user = user.unwrap_or(Section { fields: &Value::Null, ..context });
    let (server, is_private) = access::server(cluster.text("server").unwrap_or_default())?;
    let tls = tls(cluster, user)?;
    let login = match (user.path("tokenFile"), user.text("token"), user.child("exec")) {
        (Some(file), ..) => Login::TokenFile(file),
        (_, Some(token), _) => Login::Token(token.to_owned()),
        (.., Some(exec)) if tls.identity.is_none() => Login::Exec(plugin(exec, cluster, &server, &tls)?),
        _ => Login::None,
    };
    if !is_private && !matches!(login, Login::None) {
        return Err(invalid(
            "the cluster's `server` uses `http`, which would expose the user's token; use `https`",
        ));
    }
    let source = Source::Kubeconfig { files: files.to_vec(), context: name.to_owned() };
    Ok(Access { server, source, tls, login, namespace: context.text("namespace").map(str::to_owned) })
}

fn tls(cluster: Section<'_>, user: Section<'_>) -> Result<Tls> {
    let identity = match (user.pem("client-certificate")?, user.pem("client-key")?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => {
            return Err(invalid(
                "the user has only one of `client-certificate` and `client-key`; add the other",
            ));
        }
    };
    let (ca, is_insecure) =
        (cluster.pem("certificate-authority")?, cluster.is_on("insecure-skip-tls-verify"));
    if is_insecure && ca.is_some() {
        return Err(invalid(
            "the cluster has both `certificate-authority` and `insecure-skip-tls-verify`; remove one",
        ));
    }
    Ok(Tls { ca, identity, is_insecure, server_name: cluster.text("tls-server-name").map(str::to_owned) })
}

fn plugin(exec: Section<'_>, cluster: Section<'_>, server: &str, tls: &Tls) -> Result<Plugin> {
    let (command, version) = exec
        .text("command")
        .zip(exec.text("apiVersion"))
        .ok_or_else(|| invalid("the user's `exec` lacks `command` or `apiVersion`; add it"))?;
    if exec.text("interactiveMode") == Some("Always") {
        let message = "the `exec` plug-in needs a terminal (`interactiveMode: Always`), which leasehold does not give it; use \
                       `IfAvailable`, and log in with kubectl first";
        return Err(Error::new(ErrorKind::Unsupported, "connect", message));
    }
    let mut info = json!({"apiVersion": version, "kind": "ExecCredential", "spec": {"interactive": false}});
    if exec.is_on("provideClusterInfo") {
        let extension = cluster
            .items("extensions")
            .find(|item| item.text("name") == Some("client.authentication.k8s.io/exec"));
        info["spec"]["cluster"] = json!({
            "server": server,
            "tls-server-name": tls.server_name,
            "insecure-skip-tls-verify": tls.is_insecure,
            "certificate-authority-data": tls.ca.as_ref().map(Pem::read).transpose()?.map(|ca| STANDARD.encode(ca)),
            "config": extension.map(|item| &item.fields["extension"]),
        });
    }
    let text = |value: &Value| match value {
        Value::Bool(value) => value.to_string(),
        _ => value.as_str().unwrap_or_default().to_owned(),
    };
    let variables = exec.items("env").map(|item| (text(&item.fields["name"]), text(&item.fields["value"])));
    Ok(Plugin {
        // A bare name is looked up in `PATH`.
        command: if command.contains('/') { exec.directory.join(command) } else { command.into() },
        arguments: exec.items("args").map(|item| text(item.fields)).collect(),
        variables: variables.chain([("KUBERNETES_EXEC_INFO".to_owned(), info.to_string())]).collect(),
        install_hint: exec.text("installHint").map(str::to_owned),
    })
}
