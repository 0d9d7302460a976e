//! What each message does.

use std::sync::{Arc, Mutex};

use leasehold::job::End;
use leasehold_core::sync::Unpoisoned;
use serde_json::json;

use super::message::{Answer, Connect, Event, Granted, Held, Message, Release};
use super::{Entry, Output, Session, Started};
use crate::location::{location, other_engine_warning};
use crate::query::millis;
use crate::spec::{duration, positive_duration};
use crate::{
    Acquired, Call, Connection, Failure, Grant, Hold, Kind, Log, Owner, Request, Result, Settings, Spec,
    TestEngine, Transaction, Within, check_url, credentials, election, fence, join_url, metrics, statements,
};

pub(super) struct Client {
    settings: Settings,
    has_credentials: bool,
    connection: Mutex<Option<Arc<Connection>>>,
}

fn done(value: impl Into<Answer>) -> Result<Started> {
    Ok(Started::Done(value.into()))
}

impl Session {
    pub(super) fn run(&self, message: Message) -> Result<Started> {
        match message {
            Message::Connect(connect) => done(self.connect(connect)?),
            Message::Close { client, timeout_ms, when_idle } => {
                let timeout = duration("the timeout", timeout_ms)?;
                let connection = self
                    .clients
                    .remove(client)
                    .and_then(|client| client.connection.lock().unpoisoned().take());
                if when_idle == Some(true) {
                    return self.cleanup(connection.map(|connection| connection.close_when_idle(timeout)));
                }
                self.cleanup(connection.map(|connection| connection.shutdown(timeout)))
            }
            Message::Login { request, user, password, error } => {
                let login = password.as_deref().map(|password| (user.as_deref(), password));
                let login =
                    login.ok_or_else(|| error.unwrap_or_else(|| "the callback gave no password".into()));
                done(self.logins.remove(request).map(|request| request.reply(login)))
            }
            Message::JoinUrl { url, options } => done(join_url(&url, &options.to_string())?),
            Message::Locate { url, variables } => done(
                json!({ "location": location(&url), "warning": other_engine_warning(&url, variables.as_ref()) }),
            ),
            Message::Trust { pem } => {
                leasehold_core::tls::add_host_cas(&pem);
                done(())
            }
            Message::Validate { lock } => Request::new(*lock).map(drop).and_then(done),
            Message::Acquire { client, lock, owner, watch, within, suspended } => {
                // Each session numbers its own owners, so an address that is unique to this session serves as their thread.
                let thread = Arc::as_ptr(&self.events).addr() as u64;
                let owner = Owner { id: owner.unwrap_or(0), thread, session: thread, ..Owner::default() };
                let within = Within {
                    own: within.unwrap_or_default(),
                    suspended: suspended.unwrap_or_default(),
                    is_until_end: false,
                };
                self.acquire(client, *lock, owner, within, watch == Some(true))
            }
            Message::Begin { undo_releases } => {
                let transaction = Transaction::begin(self.process, undo_releases);
                done(self.transactions.insert_as(transaction.id(), Arc::new(transaction))?)
            }
            Message::Report { transaction, event } => self.cleanup(self.report(transaction, event)?.task()),
            Message::Effect { sql, dialect, has_escapes } => {
                done(statements::effect(&sql, &dialect, has_escapes))
            }
            Message::WriteQueries { dialect } => done(json!(statements::write_queries(&dialect))),
            Message::Locked { client, lock } => self
                .start(Request::new(*lock)?.locked(self.connection(client)?), |_, is_locked| {
                    Ok(is_locked.into())
                }),
            Message::Query { client, query } => self
                .start(query.answer(self.connection(client)?), |_, result| {
                    Ok(Answer::Found(result.deliver()))
                }),
            Message::Take { call } => Ok(Started::Call(call)),
            Message::Cancel { call } => done(self.calls.remove(call).inspect(|call| call.cancel()).is_some()),
            Message::Check { hold, index } => self.entry(hold)?.hold.check(index).and_then(done),
            Message::Extend { hold, duration_ms } => {
                self.entry(hold)?.hold.extend(None, duration_ms).and_then(done)
            }
            Message::Watch { hold } => self.watch(hold).and_then(done),
            Message::Release(release) => self.release(&release),
            Message::Abandon { hold } => done(self.holds.remove(hold).map(|entry| entry.hold.abandon())),
            Message::Drop { handle, wait } => {
                drop((self.clients.remove(handle), self.test_engines.remove(handle)));
                match self.holds.remove(handle) {
                    Some(entry) if wait == Some(true) => self.cleanup(entry.hold.undo()),
                    entry => done(entry.map(|entry| entry.hold.return_unused())),
                }
            }
            Message::Elected { hold, timeout_ms } => self.start(
                self.campaign(hold)?.hold.elected(duration("the timeout", timeout_ms)?)?,
                Self::keep_term,
            ),
            Message::Term { hold } => {
                done(self.keep_term(self.holds.get(hold).and_then(|entry| entry.hold.term()))?)
            }
            Message::Resign { hold } => self.cleanup(Some(self.campaign(hold)?.hold.resign()?)),
            Message::Stand { hold } => self.campaign(hold)?.hold.stand().and_then(done),
            Message::TestEngine => done(self.test_engines.insert(TestEngine::default())?),
            Message::Fault { test_engine, name, fault } => {
                self.cleanup(Some(self.test_engine(test_engine)?.set(self.process, name, fault)))
            }
            Message::Metrics => done(metrics::snapshot()),
            Message::Sequencer { name, token } => done(fence::sequencer(&name, token)?),
            Message::FenceSchema { dialect, table } => done(fence::schema(&dialect, &table)?),
            Message::SqlFence(fence) => done(fence.run()?),
            Message::RedisFence(fence) => done(fence.run()?),
            Message::FenceRefused { name } => {
                leasehold_core::observe::fence_refused(&name);
                done(())
            }
            Message::Wake => {
                self.events.push(Event::Wake);
                done(())
            }
            Message::Version => done(env!("CARGO_PKG_VERSION")),
            Message::Panic => panic!("a test has asked for this panic"),
        }
    }

    /// Starts a call, whose output goes through `convert` when it is taken.
    fn start<T: Send + 'static>(
        &self,
        task: impl Future<Output = Result<T>> + Send + 'static,
        convert: impl FnOnce(&Self, T) -> Result<Answer> + Send + 'static,
    ) -> Result<Started> {
        let call = Call::start(self.process, task, |value| -> Output {
            Box::new(|session| convert(session, value))
        });
        self.calls.insert(Arc::new(call)).map(Started::Call)
    }

    /// Starts a call that finishes even if it is cancelled.
    fn cleanup(&self, task: Option<impl Future<Output = Result<()>> + Send + 'static>) -> Result<Started> {
        let Some(task) = task else { return done(()) };
        let call = Call::cleanup(self.process, task, |()| -> Output { Box::new(|_| Ok(().into())) });
        self.calls.insert(Arc::new(call)).map(Started::Call)
    }

    pub(super) fn entry(&self, hold: u64) -> Result<Arc<Entry>> {
        self.holds.get(hold).ok_or_else(|| Failure::new("Lost", "the lock has been released"))
    }

    fn campaign(&self, hold: u64) -> Result<Arc<Entry>> {
        Ok(self.holds.get(hold).ok_or_else(election::ended)?)
    }

    fn test_engine(&self, id: u64) -> Result<TestEngine> {
        self.test_engines
            .get(id)
            .ok_or_else(|| Failure::new("Closed", "the test engine has been closed; create another"))
    }

    fn connect(&self, connect: Connect) -> Result<Answer> {
        let engine = check_url(
            if connect.test_engine.is_some() { "memory:" } else { &connect.url },
            connect.credentials,
        )?;
        let settings = Settings {
            url: connect.url,
            test_engine: connect.test_engine.map(|id| self.test_engine(id)).transpose()?,
            ttl: positive_duration("the TTL", connect.ttl_ms)?,
            owner: connect.owner,
            needs_correctness: connect.needs_correctness,
            metrics: connect.metric_groups.as_deref().map(metrics::observer).transpose()?,
            ..Settings::default()
        };
        let client = Client { settings, has_credentials: connect.credentials, connection: Mutex::default() };
        Ok(json!({ "client": self.clients.insert(Arc::new(client))?, "engine": engine }).into())
    }

    /// The client's connection. A new one is opened at the first use, and after one has failed.
    fn connection(&self, id: u64) -> Result<Arc<Connection>> {
        let client = self.clients.get(id).ok_or_else(Failure::closed)?;
        let mut connection = client.connection.lock().unpoisoned();
        if let Some(usable) = connection.as_ref().filter(|connection| connection.is_usable()) {
            return Ok(Arc::clone(usable));
        }
        // Another thread may have closed the client meanwhile.
        self.clients.get(id).ok_or_else(Failure::closed)?;
        let mut settings = client.settings.clone();
        if client.has_credentials {
            let (events, logins) = (Arc::clone(&self.events), Arc::clone(&self.logins));
            settings.credentials = credentials(move |request| {
                if let Ok(request) = logins.insert(request) {
                    events.push(Event::Login { client: id, request });
                }
            });
        }
        let events = Arc::clone(&self.events);
        let log = Log::new(move |level, code, message| {
            events.push(Event::Log { client: Some(id), level, code, message })
        });
        Ok(Arc::clone(connection.insert(Connection::open(self.process, settings, log))))
    }

    fn acquire(&self, client: u64, spec: Spec, owner: Owner, within: Within, watch: bool) -> Result<Started> {
        let request = Request::new(spec)?;
        let task = Arc::clone(&request).start(self.connection(client)?, owner, within)?;
        self.start(task, move |session, acquired| match acquired {
            Acquired::Held(held) => {
                let pool = (request.spec.kind == Kind::Pool).then(|| request.spec.names[0].as_str());
                held.deliver_to(|hold| session.keep(hold, pool, watch))
            }
            Acquired::Busy => Ok(json!({ "status": "busy", "message": request.busy_message() }).into()),
            Acquired::Skipped(skip, run) => {
                Ok(json!({ "status": "skipped", "occurrence": skip, "run": run }).into())
            }
            Acquired::Suspended { transaction, message } => {
                Ok(json!({ "status": "suspended", "transaction": transaction, "message": message }).into())
            }
        })
    }

    /// Gives a hold its handle, and describes it.
    fn keep(&self, hold: Hold, pool: Option<&str>, watch: bool) -> Result<Answer> {
        let grant = |grant: &Grant| Granted {
            name: grant.name.clone(),
            token: grant.token.get(),
            mode: grant.mode(),
            sequencer: grant.sequencer(),
        };
        let member =
            pool.and_then(|pool| hold.grants()[0].name.as_str().strip_prefix(pool)?.strip_prefix('/'));
        let held = Held {
            grants: hold.grants().iter().map(grant).collect(),
            reentered: hold.is_reentry(),
            borrowed: hold.borrowed().map(|grant| grant.name.clone()).collect(),
            member: member.map(str::to_owned),
            scheduled_ms: hold.scheduled().map(millis),
            hold: self.holds.insert(Arc::new(Entry { hold, watch: Mutex::default() }))?,
        };
        if watch {
            self.watch(held.hold)?;
        }
        Ok(Answer::Held(held))
    }

    fn keep_term(&self, term: Option<Hold>) -> Result<Answer> {
        term.map_or(Ok(().into()), |term| self.keep(term, None, false))
    }

    fn watch(&self, id: u64) -> Result<()> {
        let entry = self.entry(id)?;
        let Some(ended) = entry.hold.ended(None) else { return Ok(()) };
        let (events, watched) = (Arc::clone(&self.events), Arc::downgrade(&entry));
        let report = async move {
            ended.await?;
            let Some(entry) = watched.upgrade() else { return Ok(()) };
            let error =
                entry.hold.check(None).err().unwrap_or_else(|| Failure::new("Lost", "the term has ended"));
            if !entry.hold.is_over() {
                events.push(Event::Lost { hold: id, error });
            }
            Ok(())
        };
        entry.watch.lock().unpoisoned().get_or_insert_with(|| Call::start(self.process, report, drop));
        Ok(())
    }

    fn release(&self, release: &Release) -> Result<Started> {
        let entry =
            if release.keep_handle { self.holds.get(release.hold) } else { self.holds.remove(release.hold) };
        let Some(entry) = entry else { return done(()) };
        if !release.token_unread {
            entry.hold.note_token_read();
        }
        if release.stopped {
            entry.hold.note_stop();
        }
        if let Some(type_name) = &release.exception {
            entry.hold.note_exception(type_name);
        }
        let end = if release.failed { End::Failed } else { End::Succeeded };
        self.cleanup(entry.hold.release(end, release.only_loss))
    }
}
