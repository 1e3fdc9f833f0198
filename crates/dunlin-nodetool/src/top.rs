//! `nodetool top`: [`look`] asks the nodes, [`screen`] draws what they said.

#![allow(clippy::disallowed_methods, reason = "an edge: a terminal, its keys, and real time")]

mod look;
mod screen;

use crate::args::Cli;
use dunlin_terminal::{Format, say};
use futures::{StreamExt, stream};
use look::Watcher;
use ratatui::Terminal;
use ratatui::backend::TermionBackend;
use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead;
use ratatui::termion::raw::IntoRawMode;
use ratatui::termion::screen::IntoAlternateScreen;
use screen::Screen;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Until it is told to end. The terminal is as it was afterwards.
pub async fn run(cli: &Cli, every: Duration) -> anyhow::Result<()> {
    let mut watcher = Watcher::new(cli).await?;
    let first = watcher.look().await;
    if cli.format == Format::Json || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        sleep(every).await;
        let look = watcher.look().await;
        return Ok(match cli.format {
            Format::Json => say!("{:#}", serde_json::json!(look)),
            Format::Text => say!("{}", screen::text(&look)),
        }?);
    }
    let mut looks = std::pin::pin!(stream::unfold(watcher, async |mut watcher| {
        sleep(every).await;
        Some((watcher.look().await, watcher))
    }));
    let (mut terminated, mut interrupted) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut resized = signal(SignalKind::window_change())?;
    let mut terminal =
        Terminal::new(TermionBackend::new(io::stdout().into_raw_mode()?.into_alternate_screen()?))?;
    let (mut keys, mut screen) = (keys()?, Screen::default());
    screen.take(first);
    loop {
        terminal.draw(|frame| screen.draw(frame))?;
        tokio::select! {
            biased;
            key = keys.recv() => match key {
                None | Some(Key::Char('q') | Key::Ctrl('c') | Key::Esc) => return Ok(()),
                Some(Key::Down | Key::Char('j')) => screen.scroll(1),
                Some(Key::Up | Key::Char('k')) => screen.scroll(-1),
                Some(_) => {}
            },
            _ = terminated.recv() => return Ok(()),
            _ = interrupted.recv() => return Ok(()),
            _ = resized.recv() => {}
            Some(look) = looks.next() => screen.take(look),
        }
    }
}

/// Read by a thread that ends with the process.
fn keys() -> io::Result<mpsc::Receiver<Key>> {
    let (pressed, keys) = mpsc::channel(16);
    let read =
        move || io::stdin().keys().map_while(Result::ok).try_for_each(|key| pressed.blocking_send(key));
    std::thread::Builder::new().name("keys".to_owned()).spawn(read)?;
    Ok(keys)
}
