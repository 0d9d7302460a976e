//! `leasehold completions` and `leasehold man`, both generated from the argument parser.

mod sections;

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Command, ValueHint};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::exit::{CANNOT_CREATE, End, Failure, USAGE};
use crate::output::line;

/// Print a completion script for a shell
///
/// For bash, add `source <(leasehold completions bash)` to ~/.bashrc.
#[derive(Debug, clap::Args)]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: clap_complete::Shell,
}

/// Print or install the man pages
///
/// To read a page without installing it, run `leasehold man run | man -l -`.
#[derive(Debug, clap::Args)]
pub(crate) struct ManArgs {
    /// Print the page of this subcommand instead of the main page
    subcommand: Vec<String>,

    /// Write all pages into this directory, such as /usr/local/share/man/man1
    #[arg(long, conflicts_with = "subcommand", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,
}

/// Prints the completion script for a shell.
pub(crate) fn completions(all: &Command, args: &CompletionsArgs) -> Result<End, Failure> {
    // clap_complete would offer hidden subcommands too.
    let mut visible = Command::new("leasehold")
        .version(env!("CARGO_PKG_VERSION"))
        .args(all.get_arguments().cloned())
        .subcommands(all.get_subcommands().filter(|command| !command.is_hide_set()).cloned());
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut visible, "leasehold", &mut script);
    print(&script)
}

/// Prints one man page, or writes all of them into a directory.
pub(crate) fn man(root: Command, args: &ManArgs) -> Result<End, Failure> {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    if let Some(dir) = &args.dir {
        fs::create_dir_all(dir)
            .and_then(|()| write_pages(&root, dir))
            .map_err(|e| Failure::new(CANNOT_CREATE, format!("cannot write to `{}`: {e}", dir.display())))?;
        return Ok(End::Code(0));
    }
    let command = args.subcommand.iter().try_fold(&root, |command, name| {
        command.find_subcommand(name).filter(|found| !found.is_hide_set()).ok_or_else(|| {
            Failure::new(USAGE, format!("there is no subcommand `{name}`; `leasehold --help` lists them"))
        })
    })?;
    print(&page(command).map_err(Failure::internal("man page"))?)
}

/// Writes the pages of `command` and of all its visible subcommands.
fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    fs::write(dir.join(Man::new(command.clone()).get_filename()), page(command)?)?;
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).try_for_each(|sub| write_pages(sub, dir))
}

fn page(command: &Command) -> io::Result<Vec<u8>> {
    // clap_mangen would put the end of the help into one section, EXTRA, and follow it with a section for the version.
    let options =
        command.clone().after_help(None::<&str>).after_long_help(None::<&str>).version(None::<&str>);
    // Hyphenation is off, because it would split the names of variables and signals.
    let mut page = b".nr HY 0\n".to_vec();
    // The date is an empty argument in quotes, because without one the version would take its position in the footer.
    Man::new(options)
        .date(r#""""#)
        .source(concat!("leasehold ", env!("CARGO_PKG_VERSION")))
        .render(&mut page)?;

    let mut rest = Roff::new();
    if let Some(help) = command.get_after_long_help().or(command.get_after_help()) {
        sections::render(&help.to_string(), &mut rest);
    }
    if command.get_name() != "leasehold" {
        let common =
            "(1) has the exit status, environment and signals that apply unless this page says otherwise.";
        rest.control("SH", ["SEE ALSO"]).text([bold("leasehold"), roman(common)]);
    }
    rest.to_writer(&mut page)?;
    Ok(page)
}

fn print(text: &[u8]) -> Result<End, Failure> {
    line(String::from_utf8_lossy(text).trim_end()).map(drop)?;
    Ok(End::Code(0))
}
