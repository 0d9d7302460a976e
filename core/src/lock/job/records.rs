//! Reads, lists and changes a job's main record together with its [companion record](super::companion).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join;

use super::{History, Job, JobStore, Jobs, Records, archive, companion};
use crate::engine::{ListingHandle, Query};
use crate::error::{Error, ErrorKind, Outcome, Result};
use crate::lock::Lease;
use crate::name::Name;
use crate::util::backoff::Backoff;

/// How long a change of a record is retried.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// A job's stored records. `None` stands for no record.
#[derive(Debug, Default)]
pub(super) struct Texts {
    pub(super) main: Option<String>,
    pub(super) companion: Option<String>,
    /// What the two texts and the archive say, if the records were read for a [start](Scope::Start).
    history: Option<History>,
}

/// What a check without the lock has read. It saves a start some round trips, if the companion has not changed since.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) companion: Option<String>,
    /// The text of the archive's index, if that archive lacks the caller's key.
    pub(super) index: Option<String>,
}

/// Which records a change concerns.
pub(super) enum Scope<'a> {
    /// Only the main record. If its expected text is given, the first compare-and-set uses that text, and the record is read
    /// only if that attempt fails.
    Main(Option<String>),
    Both,
    /// Both records, for a start under this lease. Reading them also brings the job's [archive](super::archive) up to date.
    Start(&'a Lease, Option<Seen>),
}

/// What [`Job::update`] does with the records, and its result.
pub(super) enum Change<T> {
    Keep(T),
    Write(Texts, T),
}

impl Texts {
    pub(super) fn new(main: Option<String>, companion: Option<String>) -> Self {
        Self { main, companion, history: None }
    }

    pub(super) fn parse(&self, name: &Name) -> Result<History> {
        if let Some(history) = &self.history {
            return Ok(history.clone());
        }
        let Some(main) = &self.main else { return Ok(History::default()) };
        History::parse(name, main)?.with_companion(name, self.companion.as_deref())
    }
}

impl History {
    /// Reads one job of a store, for a caller without a [`Client`](crate::Client). It is empty if the job has no record.
    ///
    /// # Errors
    /// The engine's error, and as [`parse`](Self::parse).
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn read(store: &dyn JobStore, name: &Name) -> Result<Self> {
        let companion = store.read(&companion::name_of(name)).await?;
        Texts::new(store.read(name).await?, companion).parse(name)
    }
}

impl Jobs {
    /// Lists the jobs of a store, for a caller without a [`Client`](crate::Client). Even an empty page can have a next one.
    ///
    /// # Errors
    /// The engine's error.
    ///
    /// # Cancel safety
    /// This method only reads, so it is safe to cancel.
    pub async fn list(store: &dyn JobStore, query: &Query, handle: Option<&ListingHandle>) -> Result<Self> {
        let Page { jobs, next, incomplete } = page(store, query, handle).await?;
        let parse = |(name, texts): (Name, Texts)| {
            let history = texts.parse(&name);
            (name, history)
        };
        Ok(Self { jobs: jobs.into_iter().map(parse).collect(), next, incomplete })
    }
}

/// [`Jobs`] with records that are not yet parsed.
pub(super) struct Page {
    pub(super) jobs: Vec<(Name, Texts)>,
    pub(super) next: Option<Name>,
    pub(super) incomplete: Option<&'static str>,
}

/// Pairs each main record with its companion, and reads the companions that lie outside the page. The next page starts
/// after the archive in which this one ends, if any.
pub(super) async fn page(
    store: &dyn JobStore,
    query: &Query,
    handle: Option<&ListingHandle>,
) -> Result<Page> {
    let Records { records, next, incomplete } = store.list(query, handle).await?;
    let (mut companions, mains): (BTreeMap<_, _>, BTreeMap<_, _>) =
        records.into_iter().partition(|(name, _)| companion::is_companion(name));
    let mut jobs = Vec::new();
    for (name, main) in mains {
        let other = companion::name_of(&name);
        let is_outside =
            next.as_ref().is_some_and(|end| other > *end) || !other.as_str().starts_with(name.as_str());
        let companion = if is_outside { store.read(&other).await? } else { companions.remove(&other) };
        jobs.push((name, Texts::new(Some(main), companion)));
    }
    let next = next.map(|next| archive::end_of(&next).filter(|end| *end > next).unwrap_or(next));
    Ok(Page { jobs, next, incomplete })
}

impl Job {
    /// Reads both records, the companion first. In the other order, a process that has lost the job's lock could combine an old
    /// main record with a newer companion, and then overwrite that companion.
    pub(super) async fn read(&self) -> Result<Texts> {
        match self.read_companion().await {
            Err(error) if error.is_transient() => Err(error),
            // If both reads are refused, report the main record's error, which names the job itself.
            companion => Ok(Texts::new(self.read_main().await?, companion?)),
        }
    }

    /// Reads both records in one round trip. The companion can then be newer than the main record, so do not base a write on
    /// the result.
    pub(super) async fn read_together(&self) -> Result<Texts> {
        let (companion, main) = join(self.read_companion(), self.read_main()).await;
        Ok(Texts::new(main?, companion?))
    }

    /// Like [`read`](Self::read). If the companion is still the one that was `seen`, it has been read before the main record, so one
    /// round trip is enough. Only then does this return the index that was seen.
    async fn read_again(&self, seen: Option<Seen>) -> Result<(Texts, Option<String>)> {
        let Some(seen) = seen else { return Ok((self.read().await?, None)) };
        let texts = self.read_together().await?;
        if texts.companion == seen.companion {
            return Ok((texts, seen.index));
        }
        Ok((Texts::new(self.read_main().await?, texts.companion), None))
    }

    async fn read_main(&self) -> Result<Option<String>> {
        self.client.job_store()?.read(&self.name).await
    }

    async fn read_companion(&self) -> Result<Option<String>> {
        self.client.job_store()?.read(&companion::name_of(&self.name)).await
    }

    /// Replaces each record that differs between `old` and `new` by compare-and-set, the companion first. Returns false if a
    /// record no longer had its `old` text.
    async fn write(&self, old: &Texts, new: &Texts, has_written: &mut bool) -> Result<bool> {
        let store = self.client.job_store()?;
        let companion = (companion::name_of(&self.name), &old.companion, &new.companion);
        for (name, old, new) in [companion, (self.name.clone(), &old.main, &new.main)] {
            if old == new {
                continue;
            }
            let was_in_doubt = std::mem::replace(has_written, true);
            let swapped = store.swap(&name, old.as_deref(), new.as_deref()).await;
            if swapped.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied) {
                *has_written = was_in_doubt;
            }
            if !swapped? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Repeats an idempotent request after a transient error.
    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Result<T> {
        let (clock, mut backoff) = (self.client.clock(), RETRIES);
        let deadline = clock.now() + UPDATE_TIMEOUT;
        loop {
            match self.client.call("job", request()).await {
                Err(error) if error.is_transient() && clock.now() < deadline => {}
                result => return result,
            }
            clock.sleep_until(clock.now() + backoff.next_delay()).await;
        }
    }

    /// Reads the records and applies `decide` to them by compare-and-set. After a conflict or a transient error it starts again, so
    /// `decide` must recognize its own earlier write.
    pub(super) async fn update<T>(
        &self,
        mut scope: Scope<'_>,
        mut decide: impl FnMut(&Texts) -> Result<Change<T>>,
    ) -> Result<T> {
        let clock = self.client.clock();
        let mut backoff = RETRIES;
        let (mut cause, mut has_written) = (None, false);
        let attempts = self.client.call("job", async {
            loop {
                let attempt = async {
                    let old = match &mut scope {
                        Scope::Main(None) => Texts::new(self.read_main().await?, None),
                        Scope::Main(known) => Texts::new(known.take(), None),
                        Scope::Both => self.read().await?,
                        Scope::Start(lease, seen) => {
                            let (texts, index) = self.read_again(seen.take()).await?;
                            lease.check()?;
                            let mut history = texts.parse(&self.name)?;
                            if !Box::pin(self.archive(&mut history, lease, index)).await? {
                                return Ok(None);
                            }
                            Texts { history: Some(history), ..texts }
                        }
                    };
                    Ok::<_, Error>(match decide(&old)? {
                        Change::Keep(result) => Some(result),
                        Change::Write(new, result) => {
                            self.write(&old, &new, &mut has_written).await?.then_some(result)
                        }
                    })
                };
                match attempt.await {
                    Ok(Some(result)) => return Ok(result),
                    Ok(None) => {}
                    Err(error) if error.is_transient() => cause = Some(error),
                    Err(error) => return Err(error),
                }
                clock.sleep_until(clock.now() + backoff.next_delay()).await;
            }
        });
        let result = clock.in_time(clock.now() + UPDATE_TIMEOUT, attempts).await.unwrap_or_else(|| {
            let message = "the engine did not change the job's record in time";
            Err(cause.unwrap_or_else(|| {
                Error::new(ErrorKind::Unavailable, "job", message).with("job", &self.name)
            }))
        });
        result.map_err(|error| {
            error.with_outcome(if has_written { Outcome::Unknown } else { Outcome::NotApplied })
        })
    }
}
