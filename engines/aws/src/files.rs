//! Reads the profiles in `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;
use std::io::ErrorKind::{IsADirectory, NotADirectory, NotFound, PermissionDenied};
use std::path::{Path, PathBuf};
use std::{env, io};

use leasehold_core::text::{self, FILE_BYTES_MAX};

use crate::environment::variable;

/// The settings of one section. A nested setting has a key such as `s3.endpoint_url`.
pub(crate) type Section = HashMap<String, String>;

/// The merged contents of the config file and the credentials file. Where both have a setting, the credentials file takes
/// precedence.
#[derive(Default)]
pub(crate) struct Files {
    /// The sections, keyed by their headers as the config file spells them: `profile NAME`, `services NAME` or
    /// `sso-session NAME`.
    sections: HashMap<String, Section>,
    /// The sections of the credentials file alone.
    shared: HashMap<String, Section>,
    /// Each file's path, with the reason if it cannot be read.
    pub(crate) paths: Vec<String>,
}

impl Files {
    /// Reads both files. As in botocore, one that is missing or belongs to another user counts as empty. Any other failure is an
    /// error, because the client would otherwise use another identity.
    pub(crate) fn read(is_wanted: fn(&Path) -> bool) -> Result<Self, String> {
        let mut paths = Vec::new();
        let mut load = |name: &str, default: &str| {
            let path = expand_home(&variable(name).unwrap_or_else(|| default.to_owned()));
            match is_wanted(&path).then(|| read(&path)) {
                Some(Ok(content)) => {
                    paths.push(path.display().to_string());
                    return Ok(content);
                }
                Some(Err(error)) => match error.kind() {
                    NotFound | NotADirectory | IsADirectory | PermissionDenied => {
                        paths.push(format!("{} ({error})", path.display()));
                    }
                    _ => return Err(format!("cannot read `{}`: {error}", path.display())),
                },
                None => {}
            }
            Ok(String::new())
        };
        let mut sections = parse(&load("AWS_CONFIG_FILE", "~/.aws/config")?, "");
        let shared = parse(&load("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?, "profile ");
        for (header, settings) in shared.clone() {
            sections.entry(header).or_default().extend(settings);
        }
        Ok(Self { sections, shared, paths })
    }

    pub(crate) fn section(&self, kind: &str, name: &str) -> Option<&Section> {
        self.sections.get(&format!("{kind} {name}"))
    }

    /// Whether the credentials file has an access key for this profile.
    pub(crate) fn has_shared_key(&self, profile: &str) -> bool {
        let section = self.shared.get(&format!("profile {profile}"));
        section.is_some_and(|section| section.contains_key("aws_access_key_id"))
    }
}

/// Reads a file of AWS's tools. They cannot read UTF-16, so the keys in such a file are not those that the host has used so far.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    match &text::read_bytes(path, FILE_BYTES_MAX)?[..] {
        [0xfe | 0xff, ..] => Err(io::Error::other("AWS's tools cannot read UTF-16; save the file as UTF-8")),
        bytes => text::decode(bytes),
    }
}

/// Parses a file into its sections. `prefix` is put before each header.
pub(crate) fn parse(content: &str, prefix: &str) -> HashMap<String, Section> {
    let mut sections = HashMap::<String, Section>::new();
    let mut section = None;
    // The latest setting without a value, and its indentation. Following lines that are indented further are nested in that
    // setting.
    let mut parent = None::<(String, usize)>;
    for raw in content.lines() {
        let (line, indentation) = (raw.trim(), raw.len() - raw.trim_start().len());
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        parent = parent.filter(|(_, outer)| indentation > *outer);
        if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let header = match (prefix, header.trim()) {
                ("", "default") => "profile default".to_owned(),
                ("", header) => words(header).unwrap_or_default().join(" "),
                (prefix, name) => format!("{prefix}{name}"),
            };
            section = Some(sections.entry(header).or_default());
        } else if let Some(((key, value), section)) = line.split_once(['=', ':']).zip(section.as_mut()) {
            let (key, value) = (key.trim().to_ascii_lowercase(), value.trim());
            let value = if key == "credential_process" { value } else { value.trim_matches(['"', '\'']) };
            if let Some((parent, _)) = &parent {
                section.insert(format!("{parent}.{key}"), value.to_owned());
            } else if value.is_empty() {
                // Each nested key repeats this one, so its length is limited.
                parent = Some((key.chars().take(64).collect(), indentation));
            } else {
                section.insert(key, value.to_owned());
            }
        }
    }
    sections
}

pub(crate) fn expand_home(path: &str) -> PathBuf {
    path.strip_prefix("~/").zip(env::home_dir()).map_or_else(|| path.into(), |(rest, home)| home.join(rest))
}

/// Splits a line as a shell does, without expanding anything. Returns `None` if a quotation does not end.
pub(crate) fn words(line: &str) -> Option<Vec<String>> {
    // For botocore, `#` starts no comment, so it is hidden from `shlex`. Text has no NUL.
    let words = shlex::split(&line.replace('#', "\0"))?;
    Some(words.iter().map(|word| word.replace('\0', "#")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words are those of Python's `shlex.split`.
    #[test]
    fn a_command_is_split_as_by_botocore() {
        let split = words(r#"tool "a b" 'c\d' "e\f" g\ h "" #1"#).unwrap();
        assert_eq!(split, ["tool", "a b", r"c\d", r"e\f", "g h", "", "#1"]);
        assert_eq!(words("tool 'open"), None);
    }
}
