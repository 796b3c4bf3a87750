//! `gwctl top`: shows live traffic statistics in a terminal.

mod draw;
mod load;
mod state;
mod terminal;
#[cfg(test)]
mod tests;

use std::{io::IsTerminal, pin::pin, time::Duration};

use clap::Args;
use tokio::time::{Instant, sleep_until};

use self::{
    load::{Request, Scope, View},
    state::{Reaction, State},
    terminal::{Input, Screen},
};
use crate::{client::Client, error::CommandError, global::Global, output};

/// The refresh interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The options of the command.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl top
  gwctl top consumers
  gwctl top --once -o json")]
pub(crate) struct Top {
    /// View to begin with. The keys 1 to 4 switch between the views.
    #[arg(value_enum, default_value_t)]
    view: View,
    /// Print the statistics once, for a script.
    #[arg(long)]
    once: bool,
}

impl Top {
    /// Runs the command until the user quits.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let scope = Scope::all(self.view);
        // If no node is reachable, fail before switching to the alternate screen.
        let first = load::fetch_snapshot(&client, &scope).await?;
        if self.once {
            return output::print(global.output, &first, |snapshot| {
                draw::as_text(snapshot, &scope)
            });
        }
        if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
            return Err(
                CommandError::usage("gwctl top needs a terminal").hint("in scripts, use --once")
            );
        }

        let mut state = State::new(global.context_name(), self.view);
        state.show(Ok(load::Loaded::Snapshot(first)), Instant::now());
        watch(&client, state)
            .await
            .map_err(|error| CommandError::refused(format!("the terminal can't be used: {error}")))
    }
}

/// Redraws the screen after each key and each response. Keys also work while a request is pending.
async fn watch(client: &Client, mut state: State) -> std::io::Result<()> {
    let mut screen = Screen::open()?;
    let mut next_load = Instant::now() + REFRESH_INTERVAL;
    loop {
        let request: Request = state.request();
        let mut loading = pin!(async move {
            sleep_until(next_load).await;
            load::fetch(client, &request).await
        });
        // Handle input until the load completes, or until a key needs other data and cancels it.
        loop {
            screen.draw(|frame| draw::screen(frame, &mut state))?;
            tokio::select! {
                loaded = &mut loading, if state.needs_refresh() => {
                    state.show(loaded, Instant::now());
                    next_load = Instant::now() + REFRESH_INTERVAL;
                    break;
                }
                input = screen.input() => match input {
                    Input::End => return Ok(()),
                    Input::Resized => {}
                    Input::Key(key) => match state.press(key) {
                        Reaction::Quit => return Ok(()),
                        Reaction::Draw => {}
                        Reaction::Load => {
                            next_load = Instant::now();
                            break;
                        }
                    },
                },
            }
        }
    }
}
