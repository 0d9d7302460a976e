//! `leasehold token`: edits and lists the file of bearer tokens.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;

use leasehold::url::format_duration;
use leasehold_core::engine::word;
use leasehold_server::tokens::{self, Entry, Grant};

use super::args::{Action, CreateArgs, ListArgs, RevokeArgs, Right, TokenArgs};
use crate::exit::{CANNOT_CREATE, End, Failure};
use crate::output::{data, json, note, table};

pub(crate) fn token(args: &TokenArgs) -> Result<End, Failure> {
    match &args.action {
        Action::Create(args) => create(args)?,
        Action::Revoke(args) => revoke(args)?,
        Action::List(args) => list(args)?,
    }
    Ok(End::Code(0))
}

fn create(args: &CreateArgs) -> Result<(), Failure> {
    let rights = args.rights.iter().map(|right| match right {
        Right::Read => leasehold_server::Right::Read,
        Right::Lock => leasehold_server::Right::Lock,
        Right::Admin => leasehold_server::Right::Admin,
    });
    let grant = Grant {
        name: args.name.clone(),
        prefixes: args.prefixes.clone(),
        rights: rights.collect(),
        max_ttl: args.max_ttl,
    };
    tokens::create(&args.file.path, &grant, |secret| {
        print_secret(&secret).map_err(|error| {
            let message = format!(
                "cannot print the secret privately: {error}; no bearer token was created; redirect the output into a new file after \
                 `umask 077`"
            );
            Failure::new(CANNOT_CREATE, message)
        })
    })?;
    note(format_args!("created a bearer token for `{}`; its secret cannot be shown again", args.name));
    Ok(())
}

/// Writes the secret to stdout. A file that other users can read is made private first. Unlike with other output, a closed pipe is an
/// error.
fn print_secret(secret: &str) -> io::Result<()> {
    let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = stdout.metadata()?;
    let mode = metadata.permissions().mode();
    if metadata.is_file() && mode & 0o004 != 0 {
        stdout.set_permissions(Permissions::from_mode(mode & 0o700))?;
    }
    stdout.write_all(format!("{secret}\n").as_bytes())?;
    if metadata.is_file() { stdout.sync_all() } else { Ok(()) }
}

fn revoke(args: &RevokeArgs) -> Result<(), Failure> {
    for entry in tokens::revoke(&args.file.path, &args.name_or_id)? {
        data(format_args!("revoked the bearer token {} of `{}`", entry.id, entry.grant.name))?;
    }
    Ok(())
}

fn list(args: &ListArgs) -> Result<(), Failure> {
    let entries = tokens::list(&args.file.path)?;
    if args.json {
        return json(&entries);
    }
    if entries.is_empty() {
        note("there are no bearer tokens");
        return Ok(());
    }
    table(["ID", "NAME", "RIGHTS", "MAX TTL", "PREFIXES"], &[], entries.into_iter().map(row))
}

fn row(Entry { id, grant }: Entry) -> [String; 5] {
    [
        id,
        grant.name,
        grant.rights.iter().map(word).collect::<Vec<_>>().join(","),
        grant.max_ttl.map(format_duration).unwrap_or_default(),
        if grant.prefixes.is_empty() { "(all names)".into() } else { grant.prefixes.join(", ") },
    ]
}
