//! Reads the monthly bill with `gwctl usage --month`.

use std::collections::BTreeSet;

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    Admin,
    bill::{Bill, BillRow, Split, month_at},
    gwctl::Gwctl,
};

impl Bill {
    /// Reads the bill from a node. Near the end of a month, adds up the bills of both months,
    /// because the run may cross it, and a node's clock may be wrong.
    ///
    /// # Errors
    ///
    /// Returns the output of `gwctl` if it has printed no bill.
    pub fn read(admin: &Admin, split: Split) -> Result<Self, String> {
        let dir = TempDir::new().expect("a temporary directory");
        let gwctl = Gwctl::new(dir.path());
        let mut bill = Self::default();
        for month in BTreeSet::from(["1 day ago", "1 day"].map(month_at)) {
            let line = format!("usage --month {month} {} -o json", split.options());
            let mut command = gwctl.command(&line);
            command.arg("--socket").arg(admin.socket());
            let output = Gwctl::finish(command, "");
            let report: Value = serde_json::from_str(&output.out).unwrap_or_default();
            let Some(items) = report["items"].as_array() else {
                return Err(format!("{line}: {output:?}"));
            };

            // The warning about a month without statistics is no gap of the run.
            if report["from_s"].is_null() {
                continue;
            }
            for item in items {
                let admitted = bill.admitted.entry(BillRow::from_item(item)).or_default();
                *admitted += item["admitted"].as_u64().unwrap_or_default();
            }
            if output.code != 0 {
                let lines = output.err.lines();
                let warnings = lines.filter(|line| line.starts_with("Warning:"));
                bill.warnings.extend(warnings.map(str::to_owned));
            }
        }
        Ok(bill)
    }
}

impl BillRow {
    fn from_item(item: &Value) -> Self {
        let text = |field: &str| item[field].as_str().unwrap_or_default();
        let mut groups: Vec<String> = match text("group") {
            "" | "(none)" => Vec::new(),
            names => names.split('+').map(str::to_owned).collect(),
        };
        groups.sort();
        Self {
            consumer: text("consumer").to_owned(),
            groups,
            route: text("route").to_owned(),
        }
    }
}

impl Split {
    fn options(self) -> &'static str {
        match self {
            Self::Consumer => "",
            Self::Group => "--by group",
            Self::Route => "--by route",
            Self::GroupAndRoute => "--by group,route",
        }
    }
}
