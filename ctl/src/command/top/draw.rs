//! Draws the screen. It fits in 80 × 24 characters, and never relies on colour alone.
//!
//! From top to bottom, the screen has a summary, tabs, warnings, a table or an overlay, and key
//! hints. A table row has an alert mark, a name, numbers with a sparkline, and a note: the state of
//! a target or node, or the busiest consumer of a route.

use std::collections::VecDeque;

use model::api::FoundProblem;
use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style},
    text::{Line, Span},
    widgets::{self, HighlightSpacing, Paragraph, Wrap},
};

use super::{
    load::{Row, Scope, Snapshot, View},
    state::{Overlay, Sort, State, TREND_LENGTH},
};
use crate::{
    output::{
        fit::line_width,
        number::{count, duration, share},
        table::Table,
    },
    text::{paragraph, sanitize, sanitize_lines, shorten, shorten_cell, wrap},
};

/// The error rate at which a row is highlighted.
const ERROR_THRESHOLD: f64 = 0.01;
/// The maximum number of problems shown above the table.
const PROBLEMS_MAX: usize = 3;
/// The maximum number of lines for one problem.
const PROBLEM_LINES_MAX: usize = 2;
/// The width reserved for the state of a target or node, even if names must be cut for it.
const STATE_WIDTH: usize = 20;
/// The minimum width of a number, such as `12.5 %`.
const NUMBER_WIDTH_MIN: usize = 6;
/// The room for the marks and the gaps around the name.
const MARGIN_WIDTH: usize = 4;
/// The room for the sparkline and its gap.
const TREND_WIDTH: usize = TREND_LENGTH + 1;
/// The position of the sparkline: after the mark, the name and the request rate.
const TREND_COLUMN: usize = 3;
const BOLD: Style = Style::new().add_modifier(Modifier::BOLD);
const SELECTED: Style = Style::new().add_modifier(Modifier::REVERSED);
const ALERT: Style = Style::new().fg(Color::Red);

/// A numeric column.
struct Column {
    heading: &'static str,
    /// The sort order that uses this column, if any.
    sort: Option<Sort>,
    /// Formats the value of a row. Returns `None` if the row has no such value.
    cell: fn(&Row) -> Option<String>,
}

impl Column {
    const REQUESTS: Self = Self {
        heading: "REQUESTS/S",
        sort: Some(Sort::Requests),
        cell: |row| Some(format_rate(row.requests_per_s)),
    };
    const CLIENT_ERRORS: Self = Self {
        heading: "4XX",
        sort: None,
        cell: |row| row.client_errors.map(share),
    };
    const ERRORS: Self = Self {
        heading: "ERRORS",
        sort: Some(Sort::Errors),
        cell: |row| row.errors.map(share),
    };
    const AVERAGE: Self = Self {
        heading: "AVERAGE",
        sort: Some(Sort::Duration),
        cell: |row| row.average_ms.map(duration),
    };
    const P50: Self = Self {
        heading: "P50",
        sort: None,
        cell: |row| row.p50_ms.map(duration),
    };
    const P99: Self = Self {
        heading: "P99",
        sort: Some(Sort::Duration),
        cell: |row| row.p99_ms.map(duration),
    };

    /// The width, with room for the mark of the sort order.
    fn width(&self) -> usize {
        self.heading.len().max(NUMBER_WIDTH_MIN) + 1
    }
}

fn columns(scope: &Scope) -> Vec<Column> {
    let mut columns = vec![Column::REQUESTS, Column::CLIENT_ERRORS, Column::ERRORS];
    if scope.has_averages() {
        columns.push(Column::AVERAGE);
    } else {
        columns.extend([Column::P50, Column::P99]);
    }
    columns
}

/// Returns the heading of the last column, or `None` if the rows have no notes.
fn note_heading(scope: &Scope) -> Option<&'static str> {
    // Statistics per consumer have neither a state nor a busiest consumer.
    if scope.has_averages() {
        return None;
    }
    match scope.view {
        View::Upstreams | View::Nodes => Some("STATE"),
        View::Routes | View::Consumers => Some("BUSIEST CONSUMER"),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a rate is far below 2^64")]
fn format_rate(per_s: f64) -> String {
    if per_s < 10.0 {
        format!("{per_s:.1}")
    } else {
        count(per_s.round() as u64)
    }
}

/// Formats the cluster's totals in one line.
fn summary(snapshot: &Snapshot) -> String {
    let Snapshot {
        healthy_nodes,
        nodes,
        revision,
        ..
    } = snapshot;
    let mut parts = vec![
        format!("{healthy_nodes} of {nodes} nodes"),
        format!("revision {revision}"),
        format!("{}/s", format_rate(snapshot.requests_per_s)),
    ];
    if let Some(errors) = snapshot.errors {
        parts.push(format!("{} errors", share(errors)));
    }
    if let Some(ms) = snapshot.p99_ms {
        parts.push(format!("p99 {}", duration(ms)));
    }
    parts.join("  ")
}

fn describe_problem(problem: &FoundProblem) -> String {
    let text = sanitize(&problem.what);
    if problem.ended_ms.is_some() {
        format!("ended: {text}")
    } else {
        text
    }
}

/// Returns a warning if some nodes did not respond to the query for statistics.
fn describe_silent_nodes(snapshot: &Snapshot) -> Option<String> {
    let nodes = snapshot.silent.join(", ");
    (!nodes.is_empty()).then(|| format!("node {nodes}: no response, so its requests are missing"))
}

/// Whether a line needs the user's attention.
#[derive(Clone, Copy)]
enum Tone {
    Normal,
    Alert,
}

impl Tone {
    fn style(self) -> Style {
        match self {
            Self::Normal => Style::new(),
            Self::Alert => ALERT,
        }
    }

    fn mark(self) -> &'static str {
        match self {
            Self::Normal => "",
            Self::Alert => "!",
        }
    }
}

/// Wraps a warning into at most [`PROBLEM_LINES_MAX`] lines.
fn wrap_warning(text: &str, tone: Tone, width: usize) -> Vec<Line<'static>> {
    let mut parts = wrap(text, width);
    if parts.len() > PROBLEM_LINES_MAX {
        // The last line takes all remaining text, so that `shorten` marks the cut.
        let rest = parts.split_off(PROBLEM_LINES_MAX - 1).join(" ");
        parts.push(rest);
    }

    let mut lines = Vec::new();
    for part in &parts {
        let mark = if lines.is_empty() { tone.mark() } else { "" };
        let text = format!(" {mark:1} {}", shorten(part, width));
        lines.push(Line::styled(text, tone.style()));
    }
    lines
}

/// Returns the lines above the table: the first problems, and gaps in the statistics. `width` is
/// the room for their texts.
fn warnings(state: &State, width: usize) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    if let Some(error) = &state.error {
        let text = format!("these statistics are stale: {}", sanitize(error));
        lines.extend(wrap_warning(&text, Tone::Alert, width));
    }

    let problems = &state.snapshot.problems;
    for problem in problems.iter().take(PROBLEMS_MAX) {
        let tone = match problem.ended_ms {
            Some(_) => Tone::Normal,
            None => Tone::Alert,
        };
        lines.extend(wrap_warning(&describe_problem(problem), tone, width));
    }
    if problems.len() > PROBLEMS_MAX {
        let text = format!("{} more: gwctl doctor", problems.len() - PROBLEMS_MAX);
        lines.extend(wrap_warning(&text, Tone::Normal, width));
    }

    if let Some(text) = describe_silent_nodes(&state.snapshot) {
        lines.extend(wrap_warning(&text, Tone::Alert, width));
    }
    lines
}

/// Formats the table for `--once`.
pub(super) fn as_text(snapshot: &Snapshot, scope: &Scope) -> String {
    let columns = columns(scope);
    let name = scope.view.singular().to_uppercase();
    let note = note_heading(scope);
    let mut headings = vec![name.as_str()];
    headings.extend(columns.iter().map(|column| column.heading));
    if let Some(note) = note {
        headings.push(note);
    }

    let mut table = Table::new(&headings);
    for row in &snapshot.rows {
        let mut cells = vec![row.name.clone()];
        for column in &columns {
            cells.push((column.cell)(row).unwrap_or_default());
        }
        if note.is_some() {
            cells.push(row.note.clone());
        }
        table.row(cells);
    }

    let head: String = std::iter::once(summary(snapshot))
        .chain(snapshot.problems.iter().map(describe_problem))
        .chain(describe_silent_nodes(snapshot))
        .map(|line| paragraph("", &line, line_width()))
        .collect();
    format!("{head}\n{}", table.text())
}

/// Draws everything.
pub(super) fn screen(frame: &mut Frame<'_>, state: &mut State) {
    let context = state
        .context
        .as_deref()
        .map(|name| format!("{}  ", sanitize(name)))
        .unwrap_or_default();
    let mut head = vec![
        Line::styled(format!(" {context}{}", summary(&state.snapshot)), BOLD),
        tabs(state),
    ];
    let text_width = usize::from(frame.area().width).saturating_sub(" ! ".len());
    head.extend(warnings(state, text_width));

    // One more line leaves a gap above the table.
    let height = u16::try_from(head.len() + 1).unwrap_or(u16::MAX);
    let heights = [
        Constraint::Length(height),
        Constraint::Fill(1),
        Constraint::Length(1),
    ];
    let [top, middle, bottom] = Layout::vertical(heights).areas(frame.area());

    frame.render_widget(Paragraph::new(head), top);
    frame.render_widget(Line::raw(key_hints(state)), bottom);
    match &state.overlay {
        Some(overlay) => draw_overlay(frame, middle, overlay),
        None => draw_table(frame, middle, state),
    }
}

fn draw_overlay(frame: &mut Frame<'_>, area: Rect, overlay: &Overlay) {
    let text = sanitize_lines(overlay.text.as_deref().unwrap_or("Loading …"));
    let widget = Paragraph::new(text)
        .wrap(Wrap { trim: false })
        .scroll((overlay.scroll, 0));
    let [_margin, indented] =
        Layout::horizontal([Constraint::Length(1), Constraint::Fill(1)]).areas(area);
    frame.render_widget(widget, indented);
}

fn tabs(state: &State) -> Line<'static> {
    let mut spans = Vec::new();
    for (index, view) in View::ALL.into_iter().enumerate() {
        let name = format!("{} {}s", index + 1, view.singular());
        if view == state.tab() {
            spans.push(Span::styled(format!("[{name}]"), BOLD));
        } else {
            spans.push(Span::raw(format!(" {name} ")));
        }
    }

    if state.is_paused {
        spans.push(Span::styled("  PAUSED", BOLD));
    }
    if let Some((view, id)) = &state.scope.only {
        spans.push(Span::raw(format!("  {} {}", view.singular(), sanitize(id))));
    }
    Line::from(spans)
}

fn key_hints(state: &State) -> String {
    let filter = &state.filter;
    if state.overlay.is_some() {
        " up, down scroll  esc back  q quit".to_owned()
    } else if state.is_typing {
        format!(" filter: {filter}_  enter keep  esc clear")
    } else if !filter.is_empty() {
        format!(" filter: {filter}  esc clear  ? help  q quit")
    } else {
        " / filter  s sort  enter details  d last change  space pause  ? help  q quit".to_owned()
    }
}

/// Formats the recent rates of a row as a sparkline, scaled to the highest rate.
fn format_sparkline(rates: &VecDeque<f64>) -> String {
    const BARS: [char; 7] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇'];
    let peak = rates.iter().copied().fold(0.0, f64::max);
    let bar = |rate: &f64| {
        // Each bar stands for a seventh of the peak. Count the thresholds that the rate exceeds.
        let steps = (1..7_u8)
            .filter(|step| *rate > peak * f64::from(*step) / 7.0)
            .count();
        BARS[steps]
    };
    rates.iter().map(bar).collect()
}

/// The columns that fit the terminal.
struct Widths {
    name: usize,
    numbers: Vec<Column>,
    has_trend: bool,
    /// 0 if the last column is hidden.
    note: usize,
}

impl Widths {
    /// Hides P50, then the sparkline, then the busiest consumer, until the names fit.
    fn fit(scope: &Scope, rows: &[&Row], width: usize) -> Self {
        let note_heading_width = note_heading(scope).map_or(0, str::len);
        // The heading of the names needs room for the mark of the sort order.
        let mut widest_name = scope.view.singular().len() + 1;
        let mut widest_note = note_heading_width;
        for row in rows {
            widest_name = widest_name.max(row.name.chars().count());
            if note_heading_width > 0 {
                widest_note = widest_note.max(row.note.chars().count());
            }
        }

        let full_width = widest_name + widest_note + TREND_WIDTH;
        let mut numbers = columns(scope);
        if room_beside(&numbers, width) < full_width {
            numbers.retain(|column| column.heading != Column::P50.heading);
        }
        let mut room = room_beside(&numbers, width);
        let has_trend = room >= full_width;
        if has_trend {
            room -= TREND_WIDTH;
        }

        // Long names may displace the busiest consumer, but not the state.
        let has_state = matches!(scope.view, View::Upstreams | View::Nodes);
        let reserved_for_state = if has_state {
            widest_note.min(STATE_WIDTH).min(room / 2)
        } else {
            0
        };
        let name = widest_name.min(room - reserved_for_state);

        // Hide the note if not even its heading fits.
        let note = if room - name >= note_heading_width {
            widest_note.min(room - name)
        } else {
            0
        };
        Self {
            name,
            numbers,
            has_trend,
            note,
        }
    }
}

/// Returns the part of `width` that the margins and these columns leave free.
fn room_beside(numbers: &[Column], width: usize) -> usize {
    let used: usize = numbers.iter().map(|column| column.width() + 1).sum();
    width.saturating_sub(MARGIN_WIDTH + used)
}

fn constraints(fitted: &Widths) -> Vec<Constraint> {
    let mut widths = vec![Tone::Alert.mark().len(), fitted.name];
    widths.extend(fitted.numbers.iter().map(Column::width));
    if fitted.has_trend {
        widths.insert(TREND_COLUMN, TREND_LENGTH);
    }
    if fitted.note > 0 {
        widths.push(fitted.note);
    }
    widths
        .into_iter()
        .map(|width| Constraint::Length(u16::try_from(width).unwrap_or(u16::MAX)))
        .collect()
}

/// Returns the headings. A star marks the column by which the rows are sorted.
fn header_row(state: &State, widths: &Widths) -> widgets::Row<'static> {
    let heading = |text: &str, sort: Option<Sort>| {
        let mark = if sort == Some(state.sort) { "*" } else { "" };
        Line::raw(format!("{mark}{text}"))
    };

    let name = state.scope.view.singular().to_uppercase();
    let mut cells = vec![Line::default(), heading(&name, Some(Sort::Name))];
    for column in &widths.numbers {
        cells.push(heading(column.heading, column.sort).right_aligned());
    }
    if widths.has_trend {
        cells.insert(TREND_COLUMN, Line::default());
    }
    if widths.note > 0
        && let Some(note) = note_heading(&state.scope)
    {
        cells.push(Line::raw(note));
    }
    widgets::Row::new(cells).style(BOLD)
}

fn body_row(row: &Row, state: &State, widths: &Widths) -> widgets::Row<'static> {
    let needs_attention =
        row.is_unhealthy || row.errors.is_some_and(|errors| errors >= ERROR_THRESHOLD);
    let tone = if needs_attention {
        Tone::Alert
    } else {
        Tone::Normal
    };

    let name = shorten_cell(&sanitize(&row.name), widths.name);
    let mut cells = vec![Line::raw(tone.mark()), Line::raw(name)];
    for column in &widths.numbers {
        let number = (column.cell)(row).unwrap_or_else(|| "-".to_owned());
        cells.push(Line::raw(number).right_aligned());
    }
    if widths.has_trend {
        let rates = state.trends.get(&row.name);
        let sparkline = rates.map(format_sparkline).unwrap_or_default();
        cells.insert(TREND_COLUMN, Line::raw(sparkline).right_aligned());
    }
    if widths.note > 0 {
        cells.push(Line::raw(shorten_cell(&sanitize(&row.note), widths.note)));
    }
    widgets::Row::new(cells).style(tone.style())
}

/// Says why the table has no rows.
fn placeholder(state: &State) -> &'static str {
    if !state.has_rows {
        " Loading …"
    } else if !state.snapshot.rows.is_empty() {
        " No rows match the filter."
    } else if state.scope.view == View::Upstreams {
        " There are no upstreams."
    } else {
        " There were no requests in the last 10 s."
    }
}

fn draw_table(frame: &mut Frame<'_>, area: Rect, state: &mut State) {
    let rows = state.rows();
    if rows.is_empty() {
        frame.render_widget(Line::raw(placeholder(state)), area);
        return;
    }

    let widths = Widths::fit(&state.scope, &rows, usize::from(area.width));
    let body = rows.iter().map(|row| body_row(row, state, &widths));
    let table = widgets::Table::new(body, constraints(&widths))
        .header(header_row(state, &widths))
        .row_highlight_style(SELECTED)
        .highlight_symbol(">")
        .highlight_spacing(HighlightSpacing::Always);

    let selection = state.selection();
    state.table.select(Some(selection));
    frame.render_stateful_widget(table, area, &mut state.table);
}
