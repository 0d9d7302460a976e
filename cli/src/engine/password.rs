//! `--password-command`: a shell command that prints the engine's password or token.

use std::ffi::{OsStr, OsString};
use std::process::Stdio;

use leasehold::{Credentials, Login};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

pub(super) const VARIABLE: &str = "LEASEHOLD_PASSWORD_COMMAND";
const OUTPUT_BYTES_MAX: u64 = 64 * 1024;

/// Credentials whose callback runs `command`. The library limits how often and how long it runs.
pub(super) fn credentials(command: &OsStr) -> Credentials {
    let command = command.to_owned();
    Credentials::callback(move || {
        let output = run(command.clone());
        async {
            output
                .await
                .and_then(|output| parse(&output))
                .map_err(|why| format!("the password command {why}"))
        }
    })
}

/// The running password command. Dropping this before the command has been reaped kills its whole process group, so that a hung
/// pipeline does not keep running beside the next attempt.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        // A child that has been reaped has no id.
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

/// The command's standard output. Its standard error is this process's. Errors quote neither the command nor its output.
async fn run(command: OsString) -> Result<Vec<u8>, String> {
    let mut shell = Command::new("/bin/sh");
    // Remove the variable, so that a `leasehold` inside the password command does not run that command again.
    shell
        .arg("-c")
        .arg(command)
        .env_remove(VARIABLE)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0);
    let mut group = Group(shell.spawn().map_err(|e| format!("did not start: {e}"))?);
    let mut output = Vec::new();
    if let Some(stdout) = group.0.stdout.take() {
        let read = stdout.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output).await;
        read.map_err(|e| format!("has unreadable output: {e}"))?;
    }
    if output.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(format!("printed more than {} KiB; print only the password", OUTPUT_BYTES_MAX / 1024));
    }
    match group.0.wait().await.map_err(|e| format!("has no exit status: {e}"))? {
        status if status.success() => Ok(output),
        status => Err(format!("failed ({status})")),
    }
}

/// Parses the password command's output. That is one line with the password, or a JSON object with `password` and optionally
/// `username`, as Vault and AWS Secrets Manager print.
fn parse(output: &[u8]) -> Result<Login, String> {
    let text =
        leasehold_core::text::decode(output).map_err(|_| "printed bytes that are not UTF-8, or NUL")?;
    let text = text.trim_matches('\n');
    if let Ok(object) = serde_json::from_str::<serde_json::Map<_, _>>(text) {
        let string = |key| object.get(key).and_then(serde_json::Value::as_str);
        let password = string("password").ok_or("printed a JSON object without the string `password`")?;
        return Ok(Login::new(string("username"), Some(password)));
    }
    match text.lines().count() {
        0 => Err("printed nothing".into()),
        1 => Ok(text.to_owned().into()),
        _ => {
            Err("printed several lines; print only the password, or JSON with `username` and `password`"
                .into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_becomes_a_login_or_an_error_without_the_secret() {
        for (command, expected) in [
            ("echo ' hunter2 # x'", Ok(Login::new(None, Some(" hunter2 # x")))),
            (r"printf '{hunter2\r\n'", Ok(Login::new(None, Some("{hunter2")))),
            (r#"printf '{\n"password": "p",\n"username": "u"}\n'"#, Ok(Login::new(Some("u"), Some("p")))),
            (r#"echo '{"token": "hunter2"}'"#, Err("printed a JSON object without")),
            ("echo me; echo hunter2", Err("printed several lines")),
            ("echo", Err("printed nothing")),
            (r"printf '\377'", Err("printed bytes that are not UTF-8")),
            ("yes hunter2", Err("printed more than 64 KiB")),
            ("echo hunter2; exit 3", Err("failed (exit status: 3)")),
        ] {
            match (run(command.into()).await.and_then(|output| parse(&output)), expected) {
                (Err(why), Err(start)) => {
                    assert!(why.starts_with(start) && !why.contains("hunter2"), "{why}")
                }
                (login, expected) => assert_eq!(login.ok(), expected.ok(), "{command}"),
            }
        }
    }
}
