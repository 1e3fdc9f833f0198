//! `nodetool top`: [`sample`] polls the nodes, and [`screen`] draws the results.

#![allow(clippy::disallowed_methods, reason = "uses a real terminal, keyboard and clock")]

mod sample;
mod screen;

use crate::args::NodetoolCli;
use dunlin_terminal::{Format, outln};
use futures::{StreamExt, stream};
use ratatui::Terminal;
use ratatui::backend::TermionBackend;
use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead;
use ratatui::termion::raw::IntoRawMode;
use ratatui::termion::screen::IntoAlternateScreen;
use sample::ClusterSampler;
use screen::Screen;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Runs the dashboard until the user quits or a signal arrives, then restores the terminal. Without a
/// terminal, or with JSON output, prints one sample.
///
/// # Errors
///
/// Fails if the first node cannot be reached or terminal I/O fails.
pub async fn run(cli: &NodetoolCli, every: Duration) -> anyhow::Result<()> {
    let mut watcher = ClusterSampler::new(cli).await?;
    let first = watcher.sample().await;
    if cli.format == Format::Json || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        // Rates are computed from the difference between two samples.
        sleep(every).await;
        let sample = watcher.sample().await;
        return Ok(match cli.format {
            Format::Json => outln!("{:#}", serde_json::json!(sample)),
            Format::Text => outln!("{}", screen::text(&sample)),
        }?);
    }

    let mut samples = std::pin::pin!(stream::unfold(watcher, async |mut watcher| {
        sleep(every).await;
        Some((watcher.sample().await, watcher))
    }));
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut resized = signal(SignalKind::window_change())?;

    let mut terminal =
        Terminal::new(TermionBackend::new(io::stdout().into_raw_mode()?.into_alternate_screen()?))?;
    let mut keys = keys()?;
    let mut screen = Screen::default();
    screen.update(first);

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
            Some(sample) = samples.next() => screen.update(sample),
        }
    }
}

/// Returns a channel of key presses, fed by a thread that runs until the process exits.
fn keys() -> io::Result<mpsc::Receiver<Key>> {
    let (pressed, keys) = mpsc::channel(16);
    let read =
        move || io::stdin().keys().map_while(Result::ok).try_for_each(|key| pressed.blocking_send(key));
    std::thread::Builder::new().name("keys".to_owned()).spawn(read)?;
    Ok(keys)
}
