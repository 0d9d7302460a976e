//! Where the programs are that `.ci/servers` installs and `.ci/released` builds.

use std::env;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The error for a program or a file that is not installed, with the command that installs it.
pub(crate) fn missing(what: &str) -> io::Error {
    let name = match what {
        "redis-server" => "redis",
        "postgres" | "pgbouncer" => "postgres",
        "mariadbd" => "mysql",
        "etcd" | "etcdctl" => "etcd",
        "consul" => "consul",
        "kube-apiserver" => "kubernetes",
        "minio" => "s3",
        _ if what.ends_with("zookeeper.jar") => "zookeeper",
        _ if what.contains("dynalite") => "dynamodb",
        _ => "--all",
    };
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{what} is not installed: run `.ci/servers {name}` at the top of the repository"),
    )
}

/// Which of two servers that speak the same protocol the environment asks for; the first if it does not.
pub(crate) fn chosen<T: Copy>(
    variable: &str,
    [(first, one), (second, other)]: [(&str, T); 2],
) -> io::Result<T> {
    match env::var(variable).as_deref() {
        Err(env::VarError::NotPresent) => Ok(one),
        Ok(name) if name == first => Ok(one),
        Ok(name) if name == second => Ok(other),
        name => Err(io::Error::other(format!("{variable} must be {first} or {second}, and is {name:?}"))),
    }
}

/// What `.ci/servers` keeps in the user's cache directory.
pub(crate) fn cache() -> PathBuf {
    let cache = env::var_os("XDG_CACHE_HOME").filter(|set| !set.is_empty()).map(PathBuf::from);
    let home = || PathBuf::from(env::var_os("HOME").unwrap_or_default());
    cache.unwrap_or_else(|| home().join(".cache")).join("leasehold")
}

/// A program of the system, or else the one in the cache. Debian has `/usr/sbin` only in the `PATH` of root.
pub(crate) fn program(name: &str) -> io::Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/sbin".into(), cache().join(name)])
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
        .ok_or_else(|| missing(name))
}

/// A file of a package of npm's.
pub(crate) fn node_module(file: &str) -> io::Result<PathBuf> {
    let file = cache().join("node/node_modules").join(file);
    if file.is_file() { Ok(file) } else { Err(missing(&file.display().to_string())) }
}

/// A Python that knows the clients that we must exclude and be excluded by: redis-py and kazoo.
///
/// # Errors
/// If it is not installed; says how to.
pub fn python() -> io::Result<PathBuf> {
    let python = cache().join("python/bin/python");
    if python.is_file() { Ok(python) } else { Err(missing("the Python with redis-py and kazoo")) }
}

/// The directory with the jars of Flyway and of PostgreSQL's driver.
///
/// # Errors
/// If they are not installed; says how to.
pub fn flyway() -> io::Result<PathBuf> {
    let jars = cache().join("flyway/jars");
    if jars.is_dir() { Ok(jars) } else { Err(missing("Flyway")) }
}

/// The `leasehold` binary of the last release. `.ci/released` builds it the first time, which takes several minutes.
///
/// # Errors
/// If the script fails. It prints the reason.
pub fn released() -> io::Result<PathBuf> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/released");
    let output = Command::new(script).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other("`.ci/released` failed"));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long: needs a foreign client"]
    fn python_knows_redis_py_and_kazoo() {
        let status =
            Command::new(python().unwrap()).args(["-c", "import redis.lock, kazoo.client"]).status().unwrap();
        assert!(status.success());
    }

    #[test]
    fn what_is_missing_can_be_installed() {
        let error = program("no-such-server").unwrap_err();
        assert_eq!(
            error.to_string(),
            "no-such-server is not installed: run `.ci/servers --all` at the top of the repository"
        );
        assert!(missing("mariadbd").to_string().contains("`.ci/servers mysql`"));
    }
}
