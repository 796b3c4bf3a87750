//! The state of the screen, and how keys and responses change it.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use model::{Kind, Name, Revision};
use ratatui::{termion::event::Key, widgets::TableState};
use tokio::time::Instant;

use super::load::{Loaded, Request, Row, Scope, Snapshot, View};
use crate::error::CommandError;

/// The minimum time between re-sorts, so that the rows stay readable.
const RESORT_INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples in a row's sparkline.
pub(super) const TREND_LENGTH: usize = 6;
/// The number of rows or lines that Page Up and Page Down move.
const PAGE_ROWS: isize = 10;
/// The maximum length of the filter in bytes.
const FILTER_BYTES_MAX: usize = 60;

/// The column by which rows are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Sort {
    #[default]
    Requests,
    Errors,
    Duration,
    Name,
}

/// An overlay that covers the table.
#[derive(Debug)]
pub(super) struct Overlay {
    /// `None` for the help.
    request: Option<Request>,
    /// `None` while the text is loading.
    pub(super) text: Option<String>,
    /// The first visible line.
    pub(super) scroll: u16,
}

/// The effect of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    Draw,
    /// New data must be loaded.
    Load,
    Quit,
}

const HELP: &str = "\
Statistics cover the last 10 to 20 s. A row with ! needs attention.

1 2 3 4, tab   routes, consumers, upstreams, nodes
up, down, j k  select a row
enter          the consumers of a route, the routes of a consumer or node,
               the config of an upstream
d              the change that has made a route worse, or the last change
/              show only rows that contain a text
s              sort by requests, errors, time or name
space          pause or resume
esc            back
q              quit";

/// The state of `gwctl top`.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The name of the gwctl context, which identifies the cluster on the screen.
    pub(super) context: Option<String>,
    pub(super) scope: Scope,
    /// The latest snapshot, with its rows in display order.
    pub(super) snapshot: Snapshot,
    /// False until the rows of the scope have arrived.
    pub(super) has_rows: bool,
    /// The error of the last request.
    pub(super) error: Option<String>,
    /// The recent request rates of each row, oldest first.
    pub(super) trends: HashMap<String, VecDeque<f64>>,
    pub(super) sort: Sort,
    /// When a snapshot last changed the order of the rows. See [`RESORT_INTERVAL`].
    sorted_at: Option<Instant>,
    pub(super) filter: String,
    /// True while keys edit the filter.
    pub(super) is_typing: bool,
    pub(super) is_paused: bool,
    /// The name of the selected row. The selection follows its row when the order changes.
    selected: Option<String>,
    /// The scroll position of the table.
    pub(super) table: TableState,
    pub(super) overlay: Option<Overlay>,
}

impl State {
    pub(super) fn new(context: Option<String>, view: View) -> Self {
        Self {
            context,
            scope: Scope::all(view),
            ..Self::default()
        }
    }

    /// Returns the request for the data to display next.
    pub(super) fn request(&self) -> Request {
        if let Some(overlay) = &self.overlay
            && let Some(request) = &overlay.request
        {
            return request.clone();
        }
        Request::Table(self.scope.clone())
    }

    /// False while the screen is paused, or shows an overlay that has already loaded.
    pub(super) fn needs_refresh(&self) -> bool {
        match &self.overlay {
            Some(overlay) => overlay.text.is_none(),
            None => !self.is_paused || !self.has_rows,
        }
    }

    /// Stores the result of [`State::request`]. After an error, the old statistics are kept.
    pub(super) fn show(&mut self, loaded: Result<Loaded, CommandError>, now: Instant) {
        match (loaded, &mut self.overlay) {
            (Ok(Loaded::Snapshot(snapshot)), _) => self.show_snapshot(snapshot, now),
            (Ok(Loaded::Text(text)), Some(overlay)) => overlay.text = Some(text),
            (Ok(Loaded::Text(_)), None) => {}
            (Err(error), Some(overlay)) => overlay.text = Some(error.text),
            (Err(error), None) => self.error = Some(error.text),
        }
    }

    fn show_snapshot(&mut self, snapshot: Snapshot, now: Instant) {
        let old = std::mem::replace(&mut self.snapshot, snapshot);
        self.has_rows = true;
        self.error = None;
        self.record_trends();

        // Sort in any case. `restore_order` is stable, so it leaves new rows in this order.
        self.sort_rows();
        if let Some(sorted_at) = self.sorted_at
            && now.duration_since(sorted_at) < RESORT_INTERVAL
        {
            self.restore_order(&old.rows);
        } else {
            self.sorted_at = Some(now);
        }
    }

    /// Adds the current rate to the trend of each row, and forgets rows that are gone.
    fn record_trends(&mut self) {
        let mut old_trends = std::mem::take(&mut self.trends);
        for row in &self.snapshot.rows {
            let mut trend = old_trends.remove(&row.name).unwrap_or_default();
            if trend.len() == TREND_LENGTH {
                trend.pop_front();
            }
            trend.push_back(row.requests_per_s);
            self.trends.insert(row.name.clone(), trend);
        }
    }

    /// Puts the rows into their previous order. New rows follow at the end.
    fn restore_order(&mut self, previous: &[Row]) {
        let positions: HashMap<&str, usize> = previous
            .iter()
            .enumerate()
            .map(|(position, row)| (row.name.as_str(), position))
            .collect();
        self.snapshot.rows.sort_by_key(|row| {
            let position = positions.get(row.name.as_str());
            position.copied().unwrap_or(usize::MAX)
        });
    }

    fn sort_rows(&mut self) {
        let sort = self.sort;
        let sort_value = |row: &Row| match sort {
            Sort::Requests => row.requests_per_s,
            Sort::Errors => row.errors.unwrap_or_default(),
            Sort::Duration => row.p99_ms.or(row.average_ms).unwrap_or_default(),
            // All rows tie, so the name decides.
            Sort::Name => 0.0,
        };
        self.snapshot.rows.sort_by(|left, right| {
            // Unhealthy targets have no requests, but must stay visible at the top.
            let by_state = right.is_unhealthy.cmp(&left.is_unhealthy);
            by_state
                .then(sort_value(right).total_cmp(&sort_value(left)))
                .then_with(|| left.name.cmp(&right.name))
        });
    }

    /// The rows that match the filter.
    pub(super) fn rows(&self) -> Vec<&Row> {
        let filter = self.filter.to_lowercase();
        let matches = |text: &str| text.to_lowercase().contains(&filter);
        self.snapshot
            .rows
            .iter()
            .filter(|row| matches(&row.name) || matches(&row.note))
            .collect()
    }

    /// The index of the selected row in [`State::rows`].
    pub(super) fn selection(&self) -> usize {
        self.rows()
            .iter()
            .position(|row| self.selected.as_ref() == Some(&row.name))
            .unwrap_or(0)
    }

    /// The id of the selected row, or `None` for the row of requests without a route or consumer.
    fn selected_id(&self) -> Option<String> {
        let id = self.rows().get(self.selection()).map(|row| row.id.clone());
        // Such a row has a placeholder like `(none)`, which is not a valid object name.
        id.filter(|id| self.scope.view == View::Nodes || Name::new(id).is_ok())
    }

    /// Handles a key.
    pub(super) fn press(&mut self, key: Key) -> Reaction {
        if key == Key::Ctrl('c') {
            return Reaction::Quit;
        }
        if self.is_typing {
            self.type_filter(key);
            return Reaction::Draw;
        }

        match key {
            Key::Char('q') => return Reaction::Quit,
            Key::Up | Key::Char('k') => self.move_cursor(-1),
            Key::Down | Key::Char('j') => self.move_cursor(1),
            Key::PageUp => self.move_cursor(-PAGE_ROWS),
            Key::PageDown => self.move_cursor(PAGE_ROWS),
            // Any other key closes the overlay.
            _ if self.overlay.is_some() => {
                self.overlay = None;
                return Reaction::Load;
            }
            Key::Char(digit @ '1'..='4') => {
                let index = digit as usize - '1' as usize;
                return self.open(Scope::all(View::ALL[index]));
            }
            Key::Char('\t') => {
                let next = self.tab() as usize + 1;
                return self.open(Scope::all(View::ALL[next % View::ALL.len()]));
            }
            Key::Char('\n') => return self.open_details(),
            Key::Char('d') => return self.open_overlay(self.last_change_request()),
            Key::Char('?') => self.open_help(),
            Key::Char('/') => self.is_typing = true,
            Key::Char('s') => self.cycle_sort(),
            Key::Char(' ') => self.is_paused = !self.is_paused,
            Key::Esc if !self.filter.is_empty() => self.filter.clear(),
            Key::Esc => return self.close_details(),
            _ => {}
        }
        Reaction::Draw
    }

    /// The highlighted tab. A details view highlights the tab from which it was opened.
    pub(super) fn tab(&self) -> View {
        self.scope
            .only
            .as_ref()
            .map_or(self.scope.view, |(view, _)| *view)
    }

    fn type_filter(&mut self, key: Key) {
        match key {
            Key::Esc => {
                self.filter = String::new();
                self.is_typing = false;
            }
            Key::Char('\n') => self.is_typing = false,
            Key::Backspace => {
                self.filter.pop();
            }
            Key::Char(letter) if !letter.is_control() && self.filter.len() < FILTER_BYTES_MAX => {
                self.filter.push(letter);
            }
            _ => {}
        }
    }

    fn cycle_sort(&mut self) {
        self.sort = match self.sort {
            Sort::Requests => Sort::Errors,
            Sort::Errors => Sort::Duration,
            Sort::Duration => Sort::Name,
            Sort::Name => Sort::Requests,
        };
        self.selected = None;
        self.sort_rows();
    }

    /// Moves the selection, or scrolls the overlay.
    fn move_cursor(&mut self, delta: isize) {
        if let Some(overlay) = &mut self.overlay {
            let last = overlay
                .text
                .as_ref()
                .map_or(0, |text| text.lines().count().saturating_sub(1));
            let line = usize::from(overlay.scroll)
                .saturating_add_signed(delta)
                .min(last);
            overlay.scroll = u16::try_from(line).unwrap_or(u16::MAX);
            return;
        }

        let rows = self.rows();
        let row = rows
            .get(self.selection().saturating_add_signed(delta))
            .or(rows.last());
        self.selected = row.map(|row| row.name.clone());
    }

    /// Switches the table to `scope`, and forgets everything about the previous rows.
    fn open(&mut self, scope: Scope) -> Reaction {
        self.scope = scope;
        self.has_rows = false;
        self.sorted_at = None;
        self.selected = None;
        self.snapshot.rows.clear();
        self.trends.clear();
        self.filter.clear();
        Reaction::Load
    }

    fn open_overlay(&mut self, request: Request) -> Reaction {
        self.overlay = Some(Overlay {
            request: Some(request),
            text: None,
            scroll: 0,
        });
        Reaction::Load
    }

    fn open_help(&mut self) {
        self.overlay = Some(Overlay {
            request: None,
            text: Some(HELP.to_owned()),
            scroll: 0,
        });
    }

    /// Drills down into the selected row, for example from a route to its consumers.
    fn open_details(&mut self) -> Reaction {
        let Some(id) = self.selected_id() else {
            return Reaction::Draw;
        };
        let view = match self.scope.view {
            View::Upstreams => return self.open_overlay(Request::Upstream(id)),
            View::Routes => View::Consumers,
            View::Consumers | View::Nodes => View::Routes,
        };
        self.open(Scope {
            view,
            only: Some((self.scope.view, id)),
        })
    }

    /// Leaves the details, and selects the row from which they were opened.
    fn close_details(&mut self) -> Reaction {
        let Some((view, id)) = self.scope.only.clone() else {
            return Reaction::Draw;
        };
        self.open(Scope::all(view));
        self.selected = Some(id);
        Reaction::Load
    }

    /// Requests the change that has made the selected route worse, or else the last change of the
    /// selected object.
    fn last_change_request(&self) -> Request {
        let id = self.selected_id();
        let kind = match self.scope.view {
            View::Routes => Kind::Route,
            View::Consumers => Kind::Consumer,
            View::Upstreams => Kind::Upstream,
            View::Nodes => return Request::LastChange(None),
        };

        if kind == Kind::Route
            && let Some(route) = &id
            && let Some(revision) = self.blamed_revision(route)
        {
            return Request::Change(revision);
        }
        Request::LastChange(id.map(|id| (kind, id)))
    }

    /// Returns the revision that has caused an open problem of this route. It is often a change of
    /// another object, such as the route's upstream.
    fn blamed_revision(&self, route: &str) -> Option<Revision> {
        self.snapshot
            .problems
            .iter()
            .filter(|problem| problem.ended_ms.is_none())
            .filter(|problem| problem.routes.iter().any(|name| name.as_str() == route))
            .find_map(|problem| problem.revision)
    }
}
