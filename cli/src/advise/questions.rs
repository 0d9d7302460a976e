//! The questions. Each is an enum, whose variants and doc comments supply the text of both the option and the prompt.

use std::io::{BufRead, Read, Write};

use clap::ValueEnum;

use crate::exit::{Failure, USAGE};
use crate::output::printable;

/// The maximum length of an answer. It limits how much is read if stdin was redirected by mistake.
const ANSWER_BYTES_MAX: u64 = 256;

/// A question whose answers are the values of this type.
pub(super) trait Question: ValueEnum + Copy {
    const TEXT: &str;
    /// The option that answers it.
    const OPTION: &str;

    /// The name of this answer.
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Alternative {
    /// Doing the work twice can be made to have the same effect as doing it once
    Idempotence,
    /// All of the data is in one database, and the work is short
    Transaction,
    /// Conflicts are rare, and the work is cheap to repeat
    #[value(alias = "optimistic-locking")]
    Optimistic,
    /// Each key can be assigned to one worker
    Partitioning,
    /// The work can wait, and be done in order by one consumer
    Queue,
    /// None of these applies
    #[value(alias = "no")]
    None,
}

impl Question for Alternative {
    const TEXT: &str = "Is a lock needed at all, or will one of these do?";
    const OPTION: &str = "--alternative";
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum SecondHolder {
    /// Data is corrupted or money is lost
    #[value(alias = "correctness")]
    Damage,
    /// Work is done twice, which is only wasteful
    #[value(alias = "efficiency")]
    Nuisance,
}

impl Question for SecondHolder {
    const TEXT: &str = "Is a second holder damage or a nuisance?";
    const OPTION: &str = "--second-holder";
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Speed {
    /// Thousands of locks per second, or a millisecond matters
    #[value(aliases = ["yes", "y"])]
    Critical,
    /// A few milliseconds per lock are fine
    #[value(aliases = ["no", "n"])]
    Normal,
}

impl Question for Speed {
    const TEXT: &str = "Is speed critical?";
    const OPTION: &str = "--speed";
}

/// A server that the user already runs. The values are named after the engines. Scripts can answer with a value's number, so
/// new values go last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Server {
    /// PostgreSQL
    #[value(alias = "postgresql")]
    Postgres,
    /// MySQL or MariaDB
    #[value(alias = "mariadb")]
    Mysql,
    /// Redis or Valkey
    #[value(alias = "valkey")]
    Redis,
    /// etcd
    Etcd,
    /// ZooKeeper
    Zookeeper,
    /// Consul
    Consul,
    /// DynamoDB
    Dynamodb,
    /// No server is needed, because all processes run on one machine
    Sqlite,
    /// None of these
    #[value(alias = "nothing")]
    None,
    /// A Kubernetes cluster
    #[value(alias = "k8s")]
    Kubernetes,
    /// S3, or a compatible store
    #[value(alias = "minio")]
    S3,
}

impl Server {
    /// Whether an engine suits only a few locks and waiters, so that any other server is a better choice.
    pub(super) fn is_for_few_locks(engine: &str) -> bool {
        [Self::Kubernetes, Self::S3].iter().any(|server| server.name() == engine)
    }
}

impl Question for Server {
    const TEXT: &str = "What runs already? Separate several answers with commas.";
    const OPTION: &str = "--running";
}

/// Asks questions and reads their answers.
pub(super) struct Dialog<R, W> {
    pub(super) input: R,
    pub(super) prompts: W,
    /// Whether to ask again after an invalid answer. A script is not asked again, because its next line is meant for the
    /// next question.
    pub(super) is_interactive: bool,
}

impl<R: BufRead, W: Write> Dialog<R, W> {
    /// Returns the answer from the command line if there is one, and otherwise asks the user.
    pub(super) fn one<Q: Question>(&mut self, given: Option<Q>) -> Result<Q, Failure> {
        given.map_or_else(|| self.ask::<Q, _>(parse), Ok)
    }

    /// Returns the answers from the command line if there are any, and otherwise asks the user.
    pub(super) fn many<Q: Question>(&mut self, given: &[Q]) -> Result<Vec<Q>, Failure> {
        if !given.is_empty() {
            return Ok(given.to_vec());
        }
        self.ask::<Q, _>(|line| {
            let words = line.split([',', ' ']).filter(|word| !word.is_empty());
            words.map(parse).collect::<Option<Vec<Q>>>().filter(|answers| !answers.is_empty())
        })
    }

    fn ask<Q: Question, T>(&mut self, parse: impl Fn(&str) -> Option<T>) -> Result<T, Failure> {
        self.print(&prompt::<Q>());
        let names: Vec<_> = Q::value_variants().iter().map(|answer| answer.name()).collect();
        let expected = format!("a number from 1 to {}, or one of {}", names.len(), names.join(", "));
        loop {
            self.print("> ");
            let Some(line) = self.read_line()? else {
                let message = format!(
                    "stdin ended without an answer; pass `{}` with one of {}",
                    Q::OPTION,
                    names.join(", ")
                );
                return Err(Failure::new(USAGE, message));
            };
            if let Some(answer) = parse(&line) {
                return Ok(answer);
            }
            let message = format!("`{}` is not an answer; enter {expected}", printable(&line));
            if !self.is_interactive {
                return Err(Failure::new(USAGE, message));
            }
            self.print(&format!("{message}\n"));
        }
    }

    /// The next line without surrounding white space; `None` at the end of the input.
    fn read_line(&mut self) -> Result<Option<String>, Failure> {
        let mut line = Vec::new();
        let mut input = self.input.by_ref().take(ANSWER_BYTES_MAX);
        let count = input.read_until(b'\n', &mut line).map_err(Failure::internal("stdin"))?;
        self.print("\n");
        Ok((count > 0)
            .then(|| String::from_utf8_lossy(&line).trim_start_matches('\u{feff}').trim().to_owned()))
    }

    fn print(&mut self, text: &str) {
        // Piped answers are still valid if stderr is closed.
        let _ = self.prompts.write_all(text.as_bytes());
    }
}

fn prompt<Q: Question>() -> String {
    let values = Q::value_variants().iter().filter_map(Q::to_possible_value);
    let lines = values.zip(1..).map(|(value, number)| {
        let help = value.get_help().map(ToString::to_string).unwrap_or_default();
        format!("  {number}  {:<12}  {help}\n", value.get_name())
    });
    format!("{}\n{}", Q::TEXT, lines.collect::<String>())
}

/// Reads an answer's name or number.
fn parse<Q: Question>(word: &str) -> Option<Q> {
    match word.parse::<usize>() {
        Ok(number) => Q::value_variants().get(number.checked_sub(1)?).copied(),
        Err(_) => Q::from_str(word, true).ok(),
    }
}
