//! What 30b5a5e6 added to the public API of d92fae44.

use std::time::Duration;

use leasehold::blocking;
use leasehold_core::observe::What;
use leasehold_core::{Election, Guards, Lease, Mutex, Result, Term, Token};

methods!(Election {
    fn at_most(self, span: Duration) -> Election;
});

methods!(Guards {
    fn extend(&self, span: Duration) -> Result<()>;
});

methods!(Lease {
    fn extend(&self, span: Duration) -> Result<()>;
});

methods!(Term {
    fn extend(&self, span: Duration) -> Result<()>;
});

methods!(Mutex {
    async fn reserve(&self, span: Duration) -> Result<Option<Token>>;
    async fn end_reservation(&self, token: Token) -> Result<bool>;
});

variants!(What { Extended; _ });

methods!(blocking::Election {
    fn at_most(self, span: Duration) -> blocking::Election;
});

methods!(blocking::Mutex {
    fn reserve(&self, span: Duration) -> Result<Option<Token>>;
    fn end_reservation(&self, token: Token) -> Result<bool>;
});
