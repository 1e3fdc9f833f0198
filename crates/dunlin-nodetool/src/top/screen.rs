//! A look as a screen, or as plain text.

use super::look::{Look, NodeLook};
use crate::render::{duration_us, lines, size};
use dunlin_terminal::printable;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, Paragraph, RenderDirection, Row, Sparkline, Table, Wrap};
use std::collections::VecDeque;

/// Looks that the charts keep: one for each column of a wide terminal.
const HISTORY_MAX: usize = 400;

/// A narrow terminal loses those at the end.
const COLUMNS: [(&str, fn(&NodeLook) -> Option<String>); 13] = [
    ("node", |node| Some(printable(&node.name))),
    ("state", |node| Some(printable(&node.state))),
    ("reads/s", |node| node.reads_per_s.map(whole)),
    ("writes/s", |node| node.writes_per_s.map(whole)),
    ("read p99", |node| node.latencies.read_us.p99.map(time)),
    ("write p99", |node| node.latencies.write_us.p99.map(time)),
    ("hints", |node| node.hints.map(|hints| hints.to_string())),
    ("to compact", |node| node.compaction_pending_bytes.map(size)),
    ("repair/s", |node| node.repaired_per_s.map(whole)),
    ("load", |node| node.load_bytes.map(size)),
    ("clients", |node| node.connections.map(|open| open.to_string())),
    ("read p50", |node| node.latencies.read_us.p50.map(time)),
    ("write p50", |node| node.latencies.write_us.p50.map(time)),
];

fn whole(rate: f64) -> String {
    format!("{rate:.0}")
}

fn time(us: u64) -> String {
    duration_us(us as f64)
}

fn cells(node: &NodeLook) -> [String; COLUMNS.len()] {
    COLUMNS.map(|(_, cell)| cell(node).unwrap_or_else(|| "-".to_owned()))
}

/// For a pipe.
pub fn text(look: &Look) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING).set_header(COLUMNS.map(|(name, _)| name));
    table.add_rows(look.nodes.iter().map(cells));
    let remarks = look.attention.iter().chain(&look.under_way).map(|line| format!("\n{}", printable(line)));
    (lines(&mut table) + &remarks.collect::<String>()).trim_end().to_owned()
}

/// The last look, and the rates of those before.
#[derive(Default)]
pub struct Screen {
    look: Look,
    /// Reads and writes of the cluster, newest first.
    history: VecDeque<[u64; 2]>,
    /// Nodes that are scrolled out at the top.
    skipped: usize,
}

impl Screen {
    pub fn take(&mut self, look: Look) {
        let sum = |rate: fn(&NodeLook) -> Option<f64>| {
            look.nodes.iter().filter_map(rate).sum::<f64>().round() as u64
        };
        self.history.push_front([sum(|node| node.reads_per_s), sum(|node| node.writes_per_s)]);
        self.history.truncate(HISTORY_MAX);
        self.look = look;
    }

    pub fn scroll(&mut self, by: isize) {
        self.skipped = self.skipped.saturating_add_signed(by).min(self.look.nodes.len().saturating_sub(1));
    }

    pub fn draw(&self, frame: &mut Frame<'_>) {
        use Constraint::{Fill, Length, Min};
        let Look { cluster_name, nodes, under_way, attention } = &self.look;
        let rows = (nodes.len() + 2).min(usize::from(frame.area().height) / 2) as u16;
        let [title, table, charts, remarks, help] =
            Layout::vertical([Length(2), Length(rows), Length(5), Min(2), Length(1)]).areas(frame.area());
        let up = nodes.iter().filter(|node| node.state == "up").count();
        frame.render_widget(
            format!("{}: {up} of {} nodes up", printable(cluster_name), nodes.len()).bold(),
            title,
        );
        frame.render_widget(self.table(table), table);
        let halves: [Rect; 2] = Layout::horizontal([Fill(1); 2]).spacing(2).areas(charts);
        for (at, (name, colour)) in
            [("reads", Color::Cyan), ("writes", Color::Magenta)].into_iter().enumerate()
        {
            let rates: Vec<u64> =
                self.history.iter().take(halves[at].width.into()).map(|rates| rates[at]).collect();
            let (now, peak) = (rates.first().unwrap_or(&0), rates.iter().max().unwrap_or(&0));
            let chart = Sparkline::default().block(heading(format!("{now} {name}/s, peak {peak} ")));
            frame.render_widget(
                chart.data(&rates).direction(RenderDirection::RightToLeft).fg(colour),
                halves[at],
            );
        }
        let mut said: Vec<Line<'_>> =
            attention.iter().map(|line| format!("! {}", printable(line)).yellow().into()).collect();
        said.extend(under_way.iter().map(|line| printable(line).into()));
        if said.is_empty() {
            said.push("nothing".dim().into());
        }
        frame.render_widget(
            Paragraph::new(said)
                .wrap(Wrap { trim: true })
                .block(heading("attention, and work under way ".to_owned())),
            remarks,
        );
        frame.render_widget("q quit   up/down scroll   latencies are of the last minute or two".dim(), help);
    }

    fn table(&self, area: Rect) -> Table<'_> {
        let (head, nodes) =
            (COLUMNS.map(|(name, _)| name.to_owned()), self.look.nodes.iter().skip(self.skipped));
        let rows: Vec<_> = nodes.clone().map(cells).collect();
        let (mut widths, mut taken) = (Vec::new(), 0);
        for at in 0..COLUMNS.len() {
            let width = rows.iter().chain([&head]).map(|row| row[at].chars().count()).max().unwrap_or(0);
            if at > 0 && taken + width > area.width.into() {
                break;
            }
            taken += width + 2;
            widths.push(width as u16);
        }
        let shown = widths.len();
        let row = |cells: [String; COLUMNS.len()]| {
            let lines = cells.into_iter().take(shown).map(Line::from).enumerate();
            Row::new(lines.map(|(at, line)| if at < 2 { line } else { line.right_aligned() }))
        };
        let rows = rows.into_iter().zip(nodes).map(|(cells, node)| match node.state.as_str() {
            "up" => row(cells),
            "down" => row(cells).red(),
            _ => row(cells).yellow(),
        });
        Table::new(rows, widths).header(row(head).reversed()).column_spacing(2)
    }
}

fn heading(title: String) -> Block<'static> {
    Block::new().borders(Borders::TOP).title(title)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    fn drawn(screen: &Screen, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn a_large_cluster_fits_any_terminal() {
        let node = |n| NodeLook {
            name: format!("node{n}"),
            state: "up".to_owned(),
            reads_per_s: Some(10.0),
            ..NodeLook::default()
        };
        let mut screen = Screen::default();
        screen.take(Look {
            nodes: (1..=50).map(node).collect(),
            attention: vec!["\u{1b}[2J".to_owned()],
            ..Look::default()
        });
        let usual = drawn(&screen, 80, 24);
        for part in ["50 of 50 nodes up", "500 reads/s", "to compact", "! \\x1b[2J"] {
            assert!(usual.contains(part) && !usual.contains("node50"), "{part}: {usual}");
        }
        screen.scroll(100);
        assert!(drawn(&screen, 80, 24).contains("node50") && drawn(&screen, 200, 24).contains("write p50"));
        drawn(&screen, 1, 1);
    }
}
