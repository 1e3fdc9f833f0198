//! Rendering of a `top` sample as a terminal dashboard or as plain text.

use super::sample::{ClusterSample, NodeSample};
use crate::render::format::{duration_us, grid, size};
use dunlin_terminal::printable;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, Paragraph, RenderDirection, Row, Sparkline, Table, Wrap};
use std::collections::VecDeque;

/// Maximum number of samples kept for the charts: one per column of a wide terminal.
const HISTORY_MAX: usize = 400;

/// Table columns in priority order. A narrow terminal omits the last ones.
const COLUMNS: [(&str, fn(&NodeSample) -> Option<String>); 13] = [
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

fn cells(node: &NodeSample) -> [String; COLUMNS.len()] {
    COLUMNS.map(|(_, cell)| cell(node).unwrap_or_else(|| "-".to_owned()))
}

/// Renders a sample as plain text, for output that is not a terminal.
pub fn text(sample: &ClusterSample) -> String {
    let table = grid(COLUMNS.map(|(name, _)| name), sample.nodes.iter().map(cells));
    let remarks =
        sample.attention.iter().chain(&sample.under_way).map(|line| format!("\n{}", printable(line)));
    (table + &remarks.collect::<String>()).trim_end().to_owned()
}

/// Dashboard state: the latest sample and the history of request rates.
#[derive(Default)]
pub struct Screen {
    sample: ClusterSample,
    /// Cluster-wide read and write rates, newest first.
    history: VecDeque<[u64; 2]>,
    /// Number of node rows scrolled off the top.
    skipped: usize,
}

impl Screen {
    pub fn update(&mut self, sample: ClusterSample) {
        let sum = |rate: fn(&NodeSample) -> Option<f64>| {
            sample.nodes.iter().filter_map(rate).sum::<f64>().round() as u64
        };
        self.history.push_front([sum(|node| node.reads_per_s), sum(|node| node.writes_per_s)]);
        self.history.truncate(HISTORY_MAX);
        self.sample = sample;
    }

    pub fn scroll(&mut self, by: isize) {
        self.skipped = self.skipped.saturating_add_signed(by).min(self.sample.nodes.len().saturating_sub(1));
    }

    pub fn draw(&self, frame: &mut Frame<'_>) {
        use Constraint::{Fill, Length, Min};
        let ClusterSample { cluster_name, nodes, under_way, attention } = &self.sample;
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
            let now = rates.first().unwrap_or(&0);
            let peak = rates.iter().max().unwrap_or(&0);
            let chart = Sparkline::default().block(heading(format!("{now} {name}/s, peak {peak} ")));
            frame.render_widget(
                chart.data(&rates).direction(RenderDirection::RightToLeft).fg(colour),
                halves[at],
            );
        }

        let mut messages: Vec<Line<'_>> =
            attention.iter().map(|line| format!("! {}", printable(line)).yellow().into()).collect();
        messages.extend(under_way.iter().map(|line| printable(line).into()));
        if messages.is_empty() {
            messages.push("nothing".dim().into());
        }
        frame.render_widget(
            Paragraph::new(messages)
                .wrap(Wrap { trim: true })
                .block(heading("warnings and running tasks ".to_owned())),
            remarks,
        );

        frame.render_widget("q quit   up/down scroll   latencies cover the last minute or two".dim(), help);
    }

    fn table(&self, area: Rect) -> Table<'_> {
        let head = COLUMNS.map(|(name, _)| name.to_owned());
        let nodes = self.sample.nodes.iter().skip(self.skipped);
        let rows: Vec<_> = nodes.clone().map(cells).collect();

        let mut widths = Vec::new();
        let mut taken = 0;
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
        let node = |n| NodeSample {
            name: format!("node{n}"),
            state: "up".to_owned(),
            reads_per_s: Some(10.0),
            ..NodeSample::default()
        };
        let mut screen = Screen::default();
        screen.update(ClusterSample {
            nodes: (1..=50).map(node).collect(),
            attention: vec!["\u{1b}[2J".to_owned()],
            ..ClusterSample::default()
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
