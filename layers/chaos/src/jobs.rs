//! The same faults for requests about job records.

use std::sync::Arc;

use leasehold_core::ListingHandle;
use leasehold_core::job::{Call, JobStore, Records};
use leasehold_core::{Env, Name, Query, Result};

use crate::plan::Dice;
use crate::{deliver, unknown};

pub(crate) struct Jobs {
    pub(crate) inner: Arc<dyn JobStore>,
    pub(crate) env: Env,
    pub(crate) dice: Arc<Dice>,
}

impl Jobs {
    fn send<A, T, F>(&self, arguments: A, call: fn(Arc<dyn JobStore>, A) -> F) -> Call<'static, T>
    where
        A: Clone + Send + Sync + 'static,
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let inner = Arc::clone(&self.inner);
        let answer =
            deliver(&self.env, self.dice.fate(), move || call(Arc::clone(&inner), arguments.clone()));
        Box::pin(async move { answer.await.unwrap_or_else(|| Err(unknown("job"))) })
    }
}

impl JobStore for Jobs {
    fn read<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        self.send(name.clone(), |store, name| async move { store.read(&name).await })
    }

    fn swap<'a>(&'a self, name: &'a Name, expected: Option<&'a str>, new: Option<&'a str>) -> Call<'a, bool> {
        let change = (name.clone(), expected.map(str::to_owned), new.map(str::to_owned));
        self.send(change, |store, (name, expected, new)| async move {
            store.swap(&name, expected.as_deref(), new.as_deref()).await
        })
    }

    fn list<'a>(&'a self, query: &'a Query, handle: Option<&'a ListingHandle>) -> Call<'a, Records> {
        self.send((query.clone(), handle.cloned()), |store, (query, handle)| async move {
            store.list(&query, handle.as_ref()).await
        })
    }

    fn warning<'a>(&'a self, name: &'a Name) -> Call<'a, Option<String>> {
        self.inner.warning(name)
    }
}
