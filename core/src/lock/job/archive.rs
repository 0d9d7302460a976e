//! The archive: every `once_for` key of a job that has more keys than its [companion](super::companion) holds. It is a hash table
//! of job records, the *pages*, which grows by one page at a time (linear hashing). One more record, the *index*, has the number
//! of pages. ADR 45 gives the reasons.
//!
//! A start copies keys from the companion into their pages, and then commits that in the index. Only then may the companion drop
//! those keys. A page is changed only by merging keys into it, so a write that is repeated or comes late does no harm.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use futures_util::future::{join, join_all, try_join_all};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

use super::attempt::fenced_out;
use super::companion::{self, Companion, Key};
use super::format::{Unknown, VERSION, decode, encode};
use super::history::{History, KEYED_RUNS_KEPT};
use super::{Job, JobStore};
use crate::error::Result;
use crate::lock::Lease;
use crate::name::{ARCHIVE_SUFFIX, JOB_SUFFIX, Name};

/// How many pages a new archive has, and how many are read or changed at a time.
const PAGES_AT_ONCE: u32 = 8;
/// The archive grows when a start finds more keys than this in a page. A record has room for four times as many.
const PAGE_KEYS: usize = 256;
/// The longest suffix of a page's name.
const SUFFIX_BYTES: usize = ARCHIVE_SUFFIX.len() + "-ffffffff".len() + JOB_SUFFIX.len();

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Index {
    version: u32,
    /// The token of the start that created the archive. A page with another id is left over from a forgotten job.
    id: u64,
    /// The token of the last start that changed the archive.
    token: u64,
    /// The companion's keys with this token or a higher one may be missing from the pages.
    pending: u64,
    /// 0 if there is no archive.
    pages: u32,
}

#[derive(Default, Serialize, Deserialize)]
struct StoredIndex {
    #[serde(flatten)]
    index: Index,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Page {
    version: u32,
    id: u64,
    keys: Vec<Key>,
    #[serde(flatten)]
    unknown: Unknown,
}

impl Index {
    /// The number of a key's page. The id seeds the hash, so that a sender of keys cannot aim them at one page.
    fn page_of(self, hash: u64) -> u32 {
        let span = u64::from(self.pages).next_power_of_two();
        let page = xxh64(&hash.to_le_bytes(), self.id) % span;
        (if page < self.pages.into() { page } else { page - span / 2 }) as u32
    }

    /// Whether the archive was written for this companion, and not for a job of the same name that release 0.8 has forgotten.
    fn belongs_to(self, companion: &Companion) -> bool {
        let has_overlap = companion.keys.first().is_some_and(|oldest| oldest.token.get() < self.token);
        self.pages > 0 && (companion.has_archive() || has_overlap)
    }
}

/// If `name` is that of an index or a page, returns a name that sorts directly after the whole archive.
pub(super) fn end_of(name: &Name) -> Option<Name> {
    let start = format!("{}{ARCHIVE_SUFFIX}", name.primary());
    let is_inside = companion::is_companion(name) && name.as_str().starts_with(&start);
    is_inside.then(|| Name::new(&format!("{start}.")).ok())?
}

struct Archive<'a> {
    job: &'a Name,
    store: Arc<dyn JobStore>,
    /// The stored text of `index`.
    text: Option<String>,
    index: Index,
}

impl<'a> Archive<'a> {
    fn new(job: &'a Job, text: Option<String>) -> Result<Self> {
        Ok(Self { job: &job.name, store: job.client.job_store()?, text, index: Index::default() })
    }

    /// Reads the index's text, but does not decode it.
    async fn read(job: &'a Job) -> Result<Self> {
        let archive = Self::new(job, None)?;
        Ok(Self { text: archive.store.read(&archive.name(None)).await?, ..archive })
    }

    fn decoded(self) -> Result<Self> {
        Ok(Self { index: self.decode(self.text.as_deref())?, ..self })
    }

    async fn open(job: &'a Job) -> Result<Self> {
        Self::read(job).await?.decoded()
    }

    fn decode<T: Default + serde::de::DeserializeOwned>(&self, text: Option<&str>) -> Result<T> {
        text.map_or_else(|| Ok(T::default()), |text| decode(self.job, text))
    }

    /// The name of a page, or of the index.
    fn name(&self, page: Option<u32>) -> Name {
        let number = page.map(|page| format!("-{page:x}")).unwrap_or_default();
        companion::with_suffix(self.job, &format!("{ARCHIVE_SUFFIX}{number}{JOB_SUFFIX}"), SUFFIX_BYTES)
    }

    /// A page's text and its content. `None` if the page belongs to a later archive.
    async fn page(&self, number: u32) -> Result<Option<(Option<String>, Page)>> {
        let text = self.store.read(&self.name(Some(number))).await?;
        let (page, id): (Page, _) = (self.decode(text.as_deref())?, self.index.id);
        let empty = Page { version: VERSION, id, ..Page::default() };
        Ok((page.id <= id).then_some((text, if page.id == id { page } else { empty })))
    }

    async fn find(&self, hash: Option<u64>) -> Result<Option<Key>> {
        let Some(hash) = hash else { return Ok(None) };
        let page = self.page(self.index.page_of(hash)).await?;
        Ok(page.and_then(|(_, page)| page.keys.into_iter().find(|key| key.hash == hash)))
    }

    /// Replaces a page by compare-and-set. A page without keys is removed.
    async fn write_page(&self, number: u32, old: Option<String>, page: Page) -> Result<bool> {
        let new = (!page.keys.is_empty()).then(|| encode(page, |page| vec![&mut page.unknown]));
        Ok(old == new || self.store.swap(&self.name(Some(number)), old.as_deref(), new.as_deref()).await?)
    }

    async fn write_index(&mut self, index: Index) -> Result<bool> {
        let stored = StoredIndex { index, ..self.decode(self.text.as_deref())? };
        let new = Some(encode(stored, |stored| vec![&mut stored.unknown]));
        let is_written = index == self.index
            || self.store.swap(&self.name(None), self.text.as_deref(), new.as_deref()).await?;
        (self.index, self.text) = (index, new);
        Ok(is_written)
    }

    /// Merges keys into a page, and drops the keys that `index` puts into another page. Returns how many keys the page then has,
    /// or `None` after a conflict.
    async fn merge(&self, index: Index, number: u32, new: Vec<Key>) -> Result<Option<usize>> {
        let Some((text, mut page)) = self.page(number).await? else { return Ok(None) };
        let keys = &mut page.keys;
        keys.extend(new);
        keys.retain(|key| index.page_of(key.hash) == number);
        keys.sort_unstable_by_key(|key| {
            (key.hash, std::cmp::Reverse((key.token, key.starts, key.is_success)))
        });
        keys.dedup_by_key(|key| key.hash);
        let count = keys.len();
        Ok(self.write_page(number, text, page).await?.then_some(count))
    }

    /// Copies the oldest pending keys into their pages, and adds a page if one is full. Returns the index that commits this, or
    /// `None` after a conflict.
    async fn copy(&self, companion: &Companion) -> Result<Option<Index>> {
        let (mut index, mut batch) = (self.index, BTreeMap::<u32, Vec<Key>>::new());
        let pending =
            companion.keys.iter().enumerate().filter(|(_, key)| key.token.get() >= self.index.pending);
        // The companion keeps that many keys anyway, so they can wait, and are then copied together.
        if pending.clone().count() <= KEYED_RUNS_KEPT && companion.excess(true) == 0 {
            return Ok(Some(index));
        }
        for (nth, key) in pending {
            let page = index.page_of(key.hash);
            let has_room = batch.len() < PAGES_AT_ONCE as usize || batch.contains_key(&page);
            // The last key stays pending, because the end of its run may still be recorded.
            if nth + 1 == companion.keys.len() || !has_room && nth >= companion.excess(true) {
                index.pending = key.token.get();
                break;
            }
            batch.entry(page).or_default().push(*key);
        }
        let merges = batch.into_iter().map(|(page, keys)| self.merge(self.index, page, keys));
        let counts = join_all(merges).await.into_iter().collect::<Result<Option<Vec<_>>>>()?;
        let Some(counts) = counts else { return Ok(None) };
        if counts.into_iter().any(|count| count > PAGE_KEYS) {
            // The new page takes half of the keys of an older one, which drops them at its first change after the commit.
            let new = index.pages;
            let Some((_, older)) = self.page(new - (1 << new.ilog2())).await? else { return Ok(None) };
            index.pages = new.saturating_add(1);
            return Ok(self.merge(index, new, older.keys).await?.map(|_| index));
        }
        Ok(Some(index))
    }

    /// Returns the old keys of a page, and removes them if `removes` is set.
    async fn sift(&self, number: u32, is_old: impl Fn(&Key) -> bool, removes: bool) -> Result<Vec<Key>> {
        let mut found = Vec::new();
        while let Some((text, mut page)) = self.page(number).await? {
            let old = page.keys.extract_if(.., |key| is_old(key));
            found.extend(old.filter(|key| self.index.page_of(key.hash) == number));
            if !removes || self.write_page(number, text, page).await? {
                break;
            }
        }
        Ok(found)
    }

    /// Removes a page, even a damaged one, unless it belongs to a later archive. Returns whether there was one.
    async fn remove_page(&self, number: u32) -> Result<bool> {
        let name = self.name(Some(number));
        let Some(text) = self.store.read(&name).await? else { return Ok(false) };
        if self.decode(Some(&text)).is_ok_and(|page: Page| page.id > self.index.id) {
            return Ok(false);
        }
        self.store.swap(&name, Some(&text), None).await.map(|_| true)
    }
}

impl Job {
    /// The hash of the caller's key, unless the history already has that key.
    fn unknown_key(&self, history: &History) -> Option<u64> {
        self.schedule.key().filter(|key| history.companion.key(key).is_none()).map(companion::hash)
    }

    /// Adds the caller's key to the history, if the archive has it. Returns the text of the index if the archive lacks the key.
    pub(super) async fn recall(&self, history: &mut History) -> Result<Option<String>> {
        if history.companion.needs_archive()
            && let hash @ Some(_) = self.unknown_key(history)
            && let archive = Archive::open(self).await?
            && archive.index.belongs_to(&history.companion)
        {
            let Some(key) = archive.find(hash).await? else { return Ok(archive.text) };
            history.companion.keys.push(key);
        }
        Ok(None)
    }

    /// Like [`recall`](Self::recall), under the job's lock. It also archives the keys that a start will drop from the companion.
    /// Returns false after a conflict.
    ///
    /// `seen` is the result of a `recall` with the same companion, and replaces the lookup. The key cannot have reached the archive
    /// without a change of the companion. Nor can it have moved to another page, or the final write of the index fails.
    pub(super) async fn archive(
        &self,
        history: &mut History,
        lease: &Lease,
        seen: Option<String>,
    ) -> Result<bool> {
        if !history.companion.needs_archive() {
            return Ok(true);
        }
        let (mut archive, wanted) = match seen {
            Some(_) => (Archive::new(self, seen)?.decoded()?, None),
            None => (Archive::open(self).await?, self.unknown_key(history)),
        };
        let token = lease.peek_token().get();
        lease.check()?;
        if archive.index.token > token {
            return Err(fenced_out(lease, archive.index.token, "another caller"));
        }
        if !archive.index.belongs_to(&history.companion) {
            history.companion.has_lost_archive = history.companion.has_archive();
            // Take over all pages of a forgotten job's archive, so that a later removal finds them.
            let pages = archive.index.pages.max(PAGES_AT_ONCE);
            if !archive.write_index(Index { version: VERSION, id: token, token, pending: 0, pages }).await? {
                return Ok(false);
            }
        }
        let (index, found) = join(archive.copy(&history.companion), archive.find(wanted)).await;
        let (Some(index), found) = (index?, found?) else { return Ok(false) };
        history.companion.keys.extend(found);
        history.companion.mark_archive(index.pending);
        archive.write_index(Index { token, ..index }).await
    }

    /// Adds the hashes of the archive's old keys to `found`, and removes those keys if `removes` is set.
    pub(super) async fn sift_archive(
        &self,
        companion: &Companion,
        is_old: impl Fn(&Key) -> bool,
        removes: bool,
        found: &mut HashSet<u64>,
    ) -> Result<()> {
        let archive = self.retry(|| Archive::open(self)).await?;
        let pages = if archive.index.belongs_to(companion) { archive.index.pages } else { return Ok(()) };
        // This includes the page that a start may be adding.
        for first in (0..=pages).step_by(PAGES_AT_ONCE as usize) {
            let numbers = (first..=pages).take(PAGES_AT_ONCE as usize);
            let (archive, is_old) = (&archive, &is_old);
            let sifts = numbers.map(|number| self.retry(move || archive.sift(number, is_old, removes)));
            found.extend(try_join_all(sifts).await?.iter().flatten().map(|key| key.hash));
        }
        Ok(())
    }

    /// Removes the pages and then the index, so that a later call can finish an interrupted removal.
    pub(super) async fn remove_archive(&self) -> Result<()> {
        let mut archive = self.retry(|| Archive::read(self)).await?;
        let Some(text) = archive.text.clone() else { return Ok(()) };
        // If the index is damaged, the removal goes on for as long as it finds pages.
        archive.index = archive.decode(Some(&text)).unwrap_or(Index { id: u64::MAX, ..Index::default() });
        let (archive, name) = (&archive, archive.name(None));
        for first in (0..u32::MAX).step_by(PAGES_AT_ONCE as usize) {
            let numbers = (first..u32::MAX).take(PAGES_AT_ONCE as usize);
            let removals = numbers.map(|number| self.retry(move || archive.remove_page(number)));
            if !try_join_all(removals).await?.contains(&true) && first >= archive.index.pages {
                break;
            }
        }
        self.retry(|| archive.store.swap(&name, Some(&text), None)).await.map(drop)
    }
}
