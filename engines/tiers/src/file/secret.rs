//! Secrets from environment variables and files.

use std::path::PathBuf;

use super::context::Context;
use super::field::Field;
use super::problem::quoted;
use super::text;

const SECRET_BYTES_MAX: u64 = 64 * 1024;

/// Reads the secret that a `*_env` or `*_file` key names, without its line ending. A variable's name is added to `variables`.
pub(super) fn read(field: Field<'_>, context: &Context<'_>, variables: &mut Vec<String>) -> Option<String> {
    let name = field.string()?;
    let (subject, value) = if field.key.ends_with("_env") {
        variables.push(name.to_owned());
        from_variable(field, name, context)?
    } else {
        from_file(field, name, context)?
    };
    one_line(&value).map_err(|why| field.error(format!("{subject} {why}"))).ok()
}

fn one_line(value: &str) -> Result<String, &'static str> {
    match value.trim_matches(['\r', '\n']) {
        secret if secret.trim().is_empty() => Err("is empty; put the secret into it"),
        secret if secret.contains('\n') => Err("has several lines; it must hold only the secret"),
        secret => Ok(secret.to_owned()),
    }
}

/// A URL or a password, and the file that it can be read from again.
pub(super) struct Secret {
    pub(super) first: String,
    pub(super) file: Option<PathBuf>,
}

impl Secret {
    /// `first` is the value that has just been read for `field`. If the field names a file, its path is kept for later reads.
    pub(super) fn new(first: String, field: Field<'_>, context: &Context<'_>) -> Self {
        let name = field.key.ends_with("_file").then(|| field.string()).flatten();
        Self { first, file: name.map(|name| context.directory.join(name)) }
    }

    /// The current value, or `None` while its file is unusable.
    pub(super) fn current(&self) -> Option<String> {
        match &self.file {
            Some(file) => one_line(&text::read(file, SECRET_BYTES_MAX).ok()?).ok(),
            None => Some(self.first.clone()),
        }
    }
}

/// Reads a secret from a variable. Returns a description of the variable for messages, and its value.
fn from_variable(field: Field<'_>, name: &str, context: &Context<'_>) -> Option<(String, String)> {
    let key = field.key;
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c)) {
        return field.refuse(format!(
            "`{key}` takes the name of an environment variable; write only the name, without `$`, and not its value"
        ));
    }
    // Messages do not show a name that has lower-case letters, because the user may have written the secret itself in place of
    // the name.
    let subject = if name.contains(char::is_lowercase) {
        format!("the variable that `{key}` names")
    } else {
        format!("the variable {}", quoted(name))
    };
    match (context.variable)(name).map(std::ffi::OsString::into_string) {
        Some(Ok(value)) => Some((subject, value)),
        Some(Err(_)) => field.refuse(format!("{subject} is not valid UTF-8; set it again")),
        None => field.refuse(format!("{subject} is not set; export it before starting the client")),
    }
}

/// Reads a secret from a file. Returns a description of the file for messages, and its text.
fn from_file(field: Field<'_>, name: &str, context: &Context<'_>) -> Option<(String, String)> {
    let path = context.directory.join(name);
    let subject = if path.exists() || name.contains('/') && !name.contains(':') {
        format!("the file {}", quoted(&path.to_string_lossy()))
    } else {
        // Messages do not show this name, because the user may have written the secret itself in place of the file's name.
        format!("the file that `{}` names", field.key)
    };
    match text::read(&path, SECRET_BYTES_MAX) {
        Ok(text) => Some((subject, text)),
        Err(why) => field.refuse(format!("cannot read {subject}: {why}")),
    }
}
