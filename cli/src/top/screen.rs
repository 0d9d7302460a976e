//! The terminal: raw mode, the alternate screen, and keys.

use std::io::{self, IsTerminal, Write};

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use crossterm::style::Print;
use crossterm::terminal::{
    self, Clear, ClearType, DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen,
};
use crossterm::{execute, queue};
use tokio::sync::oneshot;

use super::frame::Frame;
use crate::exit::{Failure, USAGE};
use crate::output::redacted;

/// Columns and rows of a terminal that does not report its size.
const SIZE_DEFAULT: (u16, u16) = (80, 24);

/// The terminal while it shows the view. Dropping it restores the terminal.
#[derive(Debug)]
pub(super) struct Screen(());

fn no_terminal() -> Failure {
    let message = "`top` needs a terminal; use `leasehold watch` for a log of changes, or `leasehold ls` for one listing";
    Failure::new(USAGE, message)
}

impl Screen {
    /// Fails unless stdout is a terminal that can move its cursor.
    pub(super) fn check() -> Result<(), Failure> {
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        if io::stdout().is_terminal() && !is_dumb { Ok(()) } else { Err(no_terminal()) }
    }

    pub(super) fn enter() -> Result<Self, Failure> {
        terminal::enable_raw_mode().map_err(|_| no_terminal())?;
        let screen = Self(());
        execute!(io::stdout(), EnterAlternateScreen, DisableLineWrap, Hide)
            .map_err(Failure::internal("terminal"))?;
        Ok(screen)
    }

    /// Redraws every row in one write, at the terminal's current size.
    pub(super) fn draw(&self, frame: &Frame<'_>) -> io::Result<()> {
        let size = terminal::window_size().ok().map(|size| (size.columns, size.rows));
        let (width, height) = size.filter(|&(width, height)| width > 0 && height > 0).unwrap_or(SIZE_DEFAULT);
        let mut lines = frame.lines(width, height).into_iter();
        let mut bytes = Vec::new();
        for row in 0..height {
            let line = redacted(lines.next().unwrap_or_default());
            queue!(bytes, MoveTo(0, row), Clear(ClearType::CurrentLine), Print(line))?;
        }
        let mut stdout = io::stdout().lock();
        stdout.write_all(&bytes).and_then(|()| stdout.flush())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // These fail only if the terminal is gone.
        let _ = execute!(io::stdout(), Show, EnableLineWrap, LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}

/// Resolves when the user presses q or Ctrl-C, or when keys can no longer be read.
pub(super) fn quit_key() -> Result<oneshot::Receiver<()>, Failure> {
    let (sender, receiver) = oneshot::channel();
    let read = move || {
        while event::read().is_ok_and(|event| !is_quit(&event)) {}
        let _ = sender.send(());
    };
    std::thread::Builder::new().name("keys".into()).spawn(read).map_err(Failure::internal("thread"))?;
    Ok(receiver)
}

fn is_quit(event: &Event) -> bool {
    matches!(
        event,
        Event::Key(
            KeyEvent { code: KeyCode::Char('q' | 'Q'), .. }
                | KeyEvent { code: KeyCode::Char('c'), modifiers: KeyModifiers::CONTROL, .. }
        )
    )
}
