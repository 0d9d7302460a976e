//! The parser accepts every `leasehold` command line in README.md and docs/.

#[path = "../../tests/cli/docs/examples.rs"]
mod examples;

use std::ffi::OsString;

use super::{Cli, Command};
use crate::run::Timing;

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn every_documented_command_line_is_accepted() {
    let mut pages = vec![examples::root().join("README.md")];
    let mut directories = vec![examples::root().join("docs")];
    while let Some(directory) = directories.pop() {
        for path in directory.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push(path);
            }
        }
    }
    let (mut count, mut rejected) = (0, Vec::new());
    for page in pages {
        for arguments in examples::of_page(&page) {
            count += 1;
            if let Err(why) = check(&arguments) {
                rejected.push(format!("{}: {arguments:?}\n{why}", page.display()));
            }
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
    assert!(count >= 30, "only {count} command lines were found");
}

fn check(arguments: &[String]) -> Result<(), String> {
    let expanded = arguments.iter().map(|word| if word == "$token" { "1" } else { word });
    let words = ["leasehold"].into_iter().chain(expanded);
    match Cli::read(&words.map(OsString::from).collect::<Vec<_>>()).map(|cli| cli.command) {
        Ok(Command::Run(args)) => Timing::new(args.ttl, args.at_most, args.grace).map(drop),
        Err(error) if error.use_stderr() => Err(error.to_string()),
        _ => Ok(()),
    }
}

#[test]
fn command_lines_are_found_in_every_kind_of_block() {
    let page = r#"leasehold prose
```sh
A=1 leasehold ls 'a b' 2>&1 | cat # it's leasehold
source <(sudo leasehold completions \
  bash) && cd leasehold
cargo run -p leasehold-cli -- show "x;y" > file
```
```text
leasehold: output
*/5 * * * * root /usr/bin/leasehold run cron x
ExecStart=/usr/bin/leasehold run unit x
  command: ["leasehold", "run", "pod", "x"]
```"#;
    let found: Vec<_> = examples::of_text(page).iter().map(|words| words.join(",")).collect();
    assert_eq!(found, ["ls,a b", "completions,bash", "show,x;y", "run,cron,x", "run,unit,x", "run,pod,x"]);
}
