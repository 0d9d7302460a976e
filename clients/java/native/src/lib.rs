//! The native methods of `leasehold.Native`, which pass bytes to and from one [`Session`]. ADR 66 gives the reasons.
//!
//! Only the calling Java thread uses JNI, and only outside the runtime, so a garbage collection cannot stop a renewal.

#![expect(unsafe_code, reason = "the JVM finds native methods by their unmangled names")]

use std::sync::OnceLock;
use std::time::Duration;

use jni::errors::ThrowRuntimeExAndDefault;
use jni::objects::{JByteArray, JClass};
use jni::sys::{jboolean, jint, jlong};
use jni::{Env, EnvUnowned};
use leasehold_binding::{Session, fence};

/// A caller with less free stack gets a temporary one, because an overflow in native code would crash the JVM.
const STACK_MIN: usize = if cfg!(debug_assertions) { STACK_SIZE } else { 512 << 10 };
const STACK_SIZE: usize = 2 << 20;

/// Each class loader loads its own copy of this library.
static SESSION: OnceLock<Session> = OnceLock::new();

/// Turns an error of JNI or a panic into a Java exception.
fn guarded<'a, T: Default + 'a>(
    mut env: EnvUnowned<'a>,
    work: impl FnOnce(&mut Env<'a>) -> jni::errors::Result<T>,
) -> T {
    env.with_env(work).resolve::<ThrowRuntimeExAndDefault>()
}

/// `work` must not use JNI, because the JVM knows only the thread's own stack.
fn with_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STACK_MIN, STACK_SIZE, work)
}

fn session() -> &'static Session {
    SESSION.get().expect("Java opens the session first")
}

fn millis(count: jint) -> Duration {
    Duration::from_millis(count.try_into().unwrap_or(0))
}

#[unsafe(no_mangle)]
extern "system" fn Java_leasehold_Native_open<'a>(env: EnvUnowned<'a>, _: JClass<'a>) -> JByteArray<'a> {
    guarded(env, |env| {
        let failure = with_stack(|| Session::open(None).map(|session| drop(SESSION.set(session))).err());
        env.byte_array_from_slice(failure.map(|failure| failure.message).unwrap_or_default().as_bytes())
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_leasehold_Native_request<'a>(
    env: EnvUnowned<'a>,
    _: JClass<'a>,
    message: JByteArray<'a>,
    wait: jint,
) -> JByteArray<'a> {
    guarded(env, |env| {
        let message = env.convert_byte_array(&message)?;
        let response = with_stack(|| session().request(&message, millis(wait)));
        env.byte_array_from_slice(response.as_bytes())
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_leasehold_Native_events<'a>(
    env: EnvUnowned<'a>,
    _: JClass<'a>,
    wait: jint,
) -> JByteArray<'a> {
    guarded(env, |env| {
        env.byte_array_from_slice(session().events(millis(wait)).as_deref().unwrap_or("[]").as_bytes())
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_leasehold_Native_remainingNanos(
    env: EnvUnowned<'_>,
    _: JClass<'_>,
    hold: jlong,
) -> jlong {
    guarded(env, |_| {
        Ok(session().remaining(hold.cast_unsigned(), None).as_nanos().try_into().unwrap_or(jlong::MAX))
    })
}

#[unsafe(no_mangle)]
extern "system" fn Java_leasehold_Native_isCurrent(
    env: EnvUnowned<'_>,
    _: JClass<'_>,
    hold: jlong,
) -> jboolean {
    guarded(env, |_| Ok(session().is_current(hold.cast_unsigned())))
}

#[unsafe(no_mangle)]
extern "system" fn Java_leasehold_Native_endsTransaction<'a>(
    env: EnvUnowned<'a>,
    _: JClass<'a>,
    sql: JByteArray<'a>,
    dialect: JByteArray<'a>,
    has_escapes: jboolean,
) -> jboolean {
    guarded(env, |env| {
        let (sql, dialect) = (env.convert_byte_array(&sql)?, env.convert_byte_array(&dialect)?);
        let text = String::from_utf8_lossy;
        Ok(with_stack(|| fence::ending(&text(&sql), &text(&dialect), has_escapes).is_some()))
    })
}
