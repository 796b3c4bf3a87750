//! Draws the screen. It fits in 80 × 24 characters, and never relies on colour alone.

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
    state::{Sort, State, TREND_LENGTH},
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
/// The width for the state of a target or node, before long names get more room.
const STATE_WIDTH: usize = 20;
const BOLD: Style = Style::new().add_modifier(Modifier::BOLD);
const SELECTED: Style = Style::new().add_modifier(Modifier::REVERSED);
const BAD: Style = Style::new().fg(Color::Red);

/// A numeric column.
struct Column {
    heading: &'static str,
    sort: Option<Sort>,
    cell: fn(&Row) -> Option<String>,
}

impl Column {
    /// The width, with room for the mark of the sort order.
    fn width(&self) -> usize {
        self.heading.len().max(6) + 1
    }
}

fn columns(scope: &Scope) -> Vec<Column> {
    let column = |heading, sort, cell: fn(&Row) -> Option<String>| Column {
        heading,
        sort,
        cell,
    };
    let mut columns = vec![column("REQUESTS/S", Some(Sort::Requests), |row| {
        Some(rate(row.requests_per_s))
    })];
    columns.push(column("4XX", None, |row| row.client_errors.map(share)));
    columns.push(column("ERRORS", Some(Sort::Errors), |row| {
        row.errors.map(share)
    }));
    if scope.has_averages() {
        columns.push(column("AVERAGE", Some(Sort::Duration), |row| {
            row.average_ms.map(duration)
        }));
    } else {
        columns.push(column("P50", None, |row| row.p50_ms.map(duration)));
        columns.push(column("P99", Some(Sort::Duration), |row| {
            row.p99_ms.map(duration)
        }));
    }
    columns
}

/// The heading of the last column.
fn note_heading(scope: &Scope) -> &'static str {
    match scope.view {
        _ if scope.has_averages() => "",
        View::Upstreams | View::Nodes => "STATE",
        View::Routes | View::Consumers => "BUSIEST CONSUMER",
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a rate is far below 2^64")]
fn rate(per_s: f64) -> String {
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
        format!("{}/s", rate(snapshot.requests_per_s)),
    ];
    parts.extend(
        snapshot
            .errors
            .map(|errors| format!("{} errors", share(errors))),
    );
    parts.extend(snapshot.p99_ms.map(|ms| format!("p99 {}", duration(ms))));
    parts.join("  ")
}

fn describe(problem: &FoundProblem) -> String {
    format!(
        "{}{}",
        if problem.ended_ms.is_some() {
            "ended: "
        } else {
            ""
        },
        sanitize(&problem.what)
    )
}

fn silent_nodes(snapshot: &Snapshot) -> Option<String> {
    let nodes = snapshot.silent.join(", ");
    (!nodes.is_empty()).then(|| format!("node {nodes}: no response, so its requests are missing"))
}

/// Returns the lines above the table: the first problems, and gaps in the statistics. `width` is
/// the room for their texts.
fn warnings(state: &State, width: usize) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let mut add = |text: &str, is_bad: bool| {
        let mut parts = wrap(text, width);
        if parts.len() > PROBLEM_LINES_MAX {
            let rest = parts.split_off(PROBLEM_LINES_MAX - 1).join(" ");
            parts.push(rest);
        }
        for (number, part) in parts.iter().enumerate() {
            let mark = if is_bad && number == 0 { '!' } else { ' ' };
            let style = if is_bad { BAD } else { Style::new() };
            lines.push(Line::styled(
                format!(" {mark} {}", shorten(part, width)),
                style,
            ));
        }
    };
    if let Some(failure) = &state.failure {
        add(
            &format!("these statistics are stale: {}", sanitize(failure)),
            true,
        );
    }

    let problems = &state.snapshot.problems;
    for problem in problems.iter().take(PROBLEMS_MAX) {
        add(&describe(problem), problem.ended_ms.is_none());
    }
    if problems.len() > PROBLEMS_MAX {
        add(
            &format!("{} more: gwctl doctor", problems.len() - PROBLEMS_MAX),
            false,
        );
    }
    if let Some(silent) = silent_nodes(&state.snapshot) {
        add(&silent, true);
    }
    lines
}

/// Formats the table for `--once`.
pub(super) fn as_text(snapshot: &Snapshot, scope: &Scope) -> String {
    let columns = columns(scope);
    let name = scope.view.singular().to_uppercase();
    let note = Some(note_heading(scope)).filter(|heading| !heading.is_empty());
    let numbers = columns.iter().map(|column| column.heading);
    let mut table = Table::new(
        &std::iter::once(name.as_str())
            .chain(numbers)
            .chain(note)
            .collect::<Vec<_>>(),
    );
    for row in &snapshot.rows {
        let numbers = columns
            .iter()
            .map(|column| (column.cell)(row).unwrap_or_default());
        table.row(
            std::iter::once(row.name.clone())
                .chain(numbers)
                .chain(note.map(|_| row.note.clone())),
        );
    }

    let head: String = std::iter::once(summary(snapshot))
        .chain(snapshot.problems.iter().map(describe))
        .chain(silent_nodes(snapshot))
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
    head.extend(warnings(
        state,
        usize::from(frame.area().width).saturating_sub(3),
    ));

    let height = u16::try_from(head.len() + 1).unwrap_or(u16::MAX);
    let areas = [
        Constraint::Length(height),
        Constraint::Fill(1),
        Constraint::Length(1),
    ];
    let [top, middle, bottom] = Layout::vertical(areas).areas(frame.area());
    frame.render_widget(Paragraph::new(head), top);
    frame.render_widget(Line::raw(keys(state)), bottom);
    match &state.overlay {
        Some(overlay) => {
            let text = sanitize_lines(overlay.text.as_deref().unwrap_or("Loading …"));
            let text = Paragraph::new(text)
                .wrap(Wrap { trim: false })
                .scroll((overlay.scroll, 0));
            let [_, indented] =
                Layout::horizontal([Constraint::Length(1), Constraint::Fill(1)]).areas(middle);
            frame.render_widget(text, indented);
        }
        None => table(frame, middle, state),
    }
}

fn tabs(state: &State) -> Line<'static> {
    let mut spans = Vec::new();
    for (index, view) in View::ALL.into_iter().enumerate() {
        let name = format!("{} {}s", index + 1, view.singular());
        spans.push(match view == state.tab() {
            true => Span::styled(format!("[{name}]"), BOLD),
            false => Span::raw(format!(" {name} ")),
        });
    }
    if state.is_paused {
        spans.push(Span::styled("  PAUSED", BOLD));
    }
    if let Some((view, id)) = &state.scope.only {
        spans.push(Span::raw(format!("  {} {}", view.singular(), sanitize(id))));
    }
    Line::from(spans)
}

fn keys(state: &State) -> String {
    match (&state.overlay, &state.filter) {
        (Some(_), _) => " up, down scroll  esc back  q quit".to_owned(),
        (None, filter) if state.is_typing => format!(" filter: {filter}_  enter keep  esc clear"),
        (None, filter) if !filter.is_empty() => {
            format!(" filter: {filter}  esc clear  ? help  q quit")
        }
        _ => " / filter  s sort  enter details  d last change  space pause  ? help  q quit"
            .to_owned(),
    }
}

/// Formats the recent rates of a row as a sparkline, scaled to the highest rate.
fn format_sparkline(rates: &VecDeque<f64>) -> String {
    const BARS: [char; 7] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇'];
    let top = rates.iter().copied().fold(0.0, f64::max);
    let bar = |rate: &f64| {
        let steps = (1..7_u8)
            .filter(|step| *rate > top * f64::from(*step) / 7.0)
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
        let longest =
            |text: fn(&Row) -> &str| rows.iter().map(|row| text(row).chars().count()).max();
        let name_heading = scope.view.singular().len() + 1;
        let heading = note_heading(scope).len();
        let name = longest(|row| row.name.as_str())
            .unwrap_or(0)
            .max(name_heading);
        let note = match heading {
            0 => 0,
            _ => longest(|row| row.note.as_str()).unwrap_or(0).max(heading),
        };
        let mut numbers = columns(scope);

        // The marks and the gaps around the name need 4 characters.
        let room = |numbers: &[Column]| {
            width.saturating_sub(
                4 + numbers
                    .iter()
                    .map(|column| column.width() + 1)
                    .sum::<usize>(),
            )
        };
        let wanted = name + note + TREND_LENGTH + 1;
        if room(&numbers) < wanted {
            numbers.retain(|column| column.heading != "P50");
        }

        let has_trend = room(&numbers) >= wanted;
        let room = room(&numbers) - if has_trend { TREND_LENGTH + 1 } else { 0 };
        let has_state = matches!(scope.view, View::Upstreams | View::Nodes);
        let reserved = if has_state {
            note.min(STATE_WIDTH).min(room / 2)
        } else {
            0
        };
        let name = name.min(room - reserved);
        let note = if room - name >= heading {
            note.min(room - name)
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

fn table(frame: &mut Frame<'_>, area: Rect, state: &mut State) {
    let rows = state.rows();
    if rows.is_empty() {
        let text = match (
            state.has_rows,
            state.snapshot.rows.is_empty(),
            state.scope.view,
        ) {
            (false, ..) => " Loading …",
            (_, false, _) => " No rows match the filter.",
            (_, true, View::Upstreams) => " There are no upstreams.",
            _ => " There were no requests in the last 10 s.",
        };
        return frame.render_widget(Line::raw(text), area);
    }

    let right = |text: String| Line::raw(text).right_aligned();
    let marked = |heading: &str, sort: Option<Sort>| match sort == Some(state.sort) {
        true => format!("*{heading}"),
        false => heading.to_owned(),
    };
    let fitted = Widths::fit(&state.scope, &rows, usize::from(area.width));
    let name = marked(
        &state.scope.view.singular().to_uppercase(),
        Some(Sort::Name),
    );
    let mut head = vec![Line::default(), Line::raw(name)];
    let mut widths = vec![1, fitted.name];
    head.extend(
        fitted
            .numbers
            .iter()
            .map(|column| right(marked(column.heading, column.sort))),
    );
    widths.extend(fitted.numbers.iter().map(Column::width));
    if fitted.has_trend {
        head.insert(3, Line::default());
        widths.insert(3, TREND_LENGTH);
    }
    if fitted.note > 0 {
        head.push(Line::raw(note_heading(&state.scope)));
        widths.push(fitted.note);
    }

    let lines = rows.iter().map(|row| {
        let is_bad = row.is_unhealthy || row.errors.is_some_and(|errors| errors >= ERROR_THRESHOLD);
        let text = |text: &str, width: usize| Line::raw(shorten_cell(&sanitize(text), width));
        let mut cells = vec![
            Line::raw(if is_bad { "!" } else { "" }),
            text(&row.name, fitted.name),
        ];
        let number = |column: &Column| right((column.cell)(row).unwrap_or_else(|| "-".to_owned()));
        cells.extend(fitted.numbers.iter().map(number));
        if fitted.has_trend {
            cells.insert(
                3,
                right(
                    state
                        .trends
                        .get(&row.name)
                        .map(format_sparkline)
                        .unwrap_or_default(),
                ),
            );
        }

        if fitted.note > 0 {
            cells.push(text(&row.note, fitted.note));
        }
        widgets::Row::new(cells).style(if is_bad { BAD } else { Style::new() })
    });
    let widths = widths
        .into_iter()
        .map(|width| Constraint::Length(u16::try_from(width).unwrap_or(u16::MAX)));
    let table = widgets::Table::new(lines.collect::<Vec<_>>(), widths)
        .header(widgets::Row::new(head).style(BOLD))
        .row_highlight_style(SELECTED)
        .highlight_symbol(">")
        .highlight_spacing(HighlightSpacing::Always);
    let selection = state.selection();
    state.table.select(Some(selection));
    frame.render_stateful_widget(table, area, &mut state.table);
}
