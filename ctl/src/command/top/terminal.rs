//! Puts the terminal into raw mode, and restores it on exit, after a signal and after a panic.

use std::{
    io::{self, Stdout, Write},
    sync::Arc,
};

use ratatui::{
    Frame, Terminal,
    backend::TermionBackend,
    termion::{
        cursor,
        event::Key,
        input::TermRead,
        raw::{IntoRawMode, RawTerminal},
        screen::{ToAlternateScreen, ToMainScreen},
    },
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

/// The maximum number of queued key presses.
const KEYS_MAX: usize = 64;

/// An input event from the terminal.
pub(super) enum Input {
    Key(Key),
    Resized,
    /// The terminal was closed, or the process must exit.
    End,
}

/// The terminal, while `gwctl top` owns it.
pub(super) struct Screen {
    terminal: Terminal<TermionBackend<Stdout>>,
    raw: Arc<RawTerminal<Stdout>>,
    keys: mpsc::Receiver<Key>,
    resized: Signal,
    terminated: Signal,
}

impl Screen {
    /// Switches to the alternate screen, and begins to read keys.
    pub(super) fn open() -> io::Result<Self> {
        let resized = signal(SignalKind::window_change())?;
        let terminated = signal(SignalKind::terminate())?;
        let terminal = Terminal::new(TermionBackend::new(io::stdout()))?;
        let raw = Arc::new(io::stdout().into_raw_mode()?);

        // `drop` runs after the panic message is printed, and the message would vanish with the
        // alternate screen. So restore the terminal in a panic hook.
        let previous_hook = std::panic::take_hook();
        let raw_of_hook = raw.clone();
        std::panic::set_hook(Box::new(move |panic| {
            restore(&raw_of_hook);
            previous_hook(panic);
        }));

        let (sender, keys) = mpsc::channel(KEYS_MAX);
        // Create the screen now, so that its `drop` restores the terminal if a later step fails.
        let screen = Self {
            terminal,
            raw,
            keys,
            resized,
            terminated,
        };
        std::thread::Builder::new()
            .name("keys".into())
            .spawn(move || forward_keys(&sender))?;

        write!(
            io::stdout(),
            "{ToAlternateScreen}{}",
            ratatui::termion::clear::All
        )?;
        Ok(screen)
    }

    /// Draws the whole screen.
    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.terminal.draw(draw).map(drop)
    }

    /// Waits for the next input.
    pub(super) async fn input(&mut self) -> Input {
        tokio::select! {
            key = self.keys.recv() => key.map_or(Input::End, Input::Key),
            _ = self.resized.recv() => Input::Resized,
            _ = self.terminated.recv() => Input::End,
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore(&self.raw);
    }
}

/// Reads keys until standard input ends or the screen is closed.
fn forward_keys(sender: &mpsc::Sender<Key>) {
    for key in io::stdin().keys().map_while(Result::ok) {
        if sender.blocking_send(key).is_err() {
            return;
        }
    }
}

fn restore(raw: &RawTerminal<Stdout>) {
    // Ignore errors: a closed terminal needs no reset.
    let _ =
        write!(io::stdout(), "{ToMainScreen}{}", cursor::Show).and_then(|()| io::stdout().flush());
    let _ = raw.suspend_raw_mode();
}
