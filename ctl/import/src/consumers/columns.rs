//! Finds the columns that the options name in the header of a table.

use std::collections::BTreeMap;

use model::{
    Name,
    key::{
        FOREIGN_BYTES,
        import::{self, ImportError},
    },
};

use super::{
    SheetError,
    table::{Row, clean},
};
use crate::text;

/// The start of the heading of a column that is a label without an option.
const LABEL_PREFIX: &str = "label:";

/// How to read a spreadsheet. Headings match in any case.
#[derive(Debug, Clone, Default)]
pub struct SheetOptions {
    /// The heading of the ids. The default is `name`.
    pub name: Option<String>,
    /// The heading of the API keys. The default is `key`, if the table has it.
    pub key: Option<String>,
    /// The heading of the groups. The default is `group`, if the table has it.
    pub group: Option<String>,
    /// The headings of labels, besides those of the form `label:NAME`.
    pub labels: Vec<String>,
    /// True if the user vouches for cells that look wrong, such as an id that looks like a key.
    pub is_verbatim: bool,
}

impl SheetOptions {
    /// True if a column with this heading is used.
    pub(super) fn is_heading(&self, cell: &str) -> bool {
        let single = [
            self.name.as_deref().unwrap_or("name"),
            self.key.as_deref().unwrap_or("key"),
            self.group.as_deref().unwrap_or("group"),
        ];
        let cell = fold(cell);
        let labels = self.labels.iter().map(String::as_str);
        cell.starts_with(LABEL_PREFIX) || labels.chain(single).any(|wanted| fold(wanted) == cell)
    }
}

/// The positions of the columns, from 0.
pub(super) struct Columns {
    pub(super) name: usize,
    pub(super) key: Option<usize>,
    pub(super) group: Option<usize>,
    pub(super) labels: BTreeMap<Name, usize>,
    /// The descriptions of the other columns.
    pub(super) unused: Vec<String>,
}

impl Columns {
    pub(super) fn find(header: &Row, options: &SheetOptions) -> Result<Self, SheetError> {
        let header = Header {
            row: header,
            headings: header.cells.iter().map(|cell| fold(cell)).collect(),
            is_verbatim: options.is_verbatim,
        };
        let name = header.require("--name", options.name.as_deref().unwrap_or("name"))?;
        let key = match &options.key {
            Some(heading) => Some(header.require("--key", heading)?),
            None => header.position("key")?,
        };
        let group = match &options.group {
            Some(heading) => Some(header.require("--group", heading)?),
            None => header.position("group")?,
        };
        let labels = header.find_labels(&options.labels)?;

        let mut used: Vec<usize> = labels.values().copied().collect();
        used.push(name);
        used.extend(group);
        if key.is_some_and(|key| used.contains(&key)) {
            let problem = "the column of the keys can't also be the id, the group or a label";
            return Err(header.error(problem.to_owned()));
        }
        used.extend(key);

        Ok(Self {
            name,
            key,
            group,
            labels,
            unused: header.describe_except(&used),
        })
    }
}

struct Header<'r> {
    row: &'r Row,
    /// The cells in lower case.
    headings: Vec<String>,
    is_verbatim: bool,
}

impl Header<'_> {
    /// Returns the column with this heading. Fails if there are several.
    fn position(&self, heading: &str) -> Result<Option<usize>, SheetError> {
        let wanted = fold(heading);
        let mut columns = (0..self.row.width()).filter(|column| self.headings[*column] == wanted);
        let first = columns.next();
        if columns.next().is_some() {
            let problem = format!("several columns have the heading `{heading}`: rename one");
            return Err(self.error(problem));
        }
        Ok(first)
    }

    fn require(&self, option: &str, heading: &str) -> Result<usize, SheetError> {
        self.position(heading)?.ok_or_else(|| {
            self.error(format!(
                "there is no column `{heading}`: give {option} the heading of a column"
            ))
        })
    }

    /// Returns the column of each label. `Email` and `label:Email` give the label `email`.
    fn find_labels(&self, named: &[String]) -> Result<BTreeMap<Name, usize>, SheetError> {
        let mut columns: Vec<usize> = (0..self.row.width())
            .filter(|column| self.headings[*column].starts_with(LABEL_PREFIX))
            .collect();
        for heading in named {
            columns.push(self.require("--label", heading)?);
        }

        let mut labels = BTreeMap::new();
        for column in columns {
            let number = column + 1;
            let heading = self.headings[column].trim_start_matches(LABEL_PREFIX);
            let Ok(name) = Name::new(&text::name(heading)) else {
                return Err(self.error(format!(
                    "the heading of column {number} gives no name for a label: use a-z or digits"
                )));
            };
            let earlier = labels.insert(name, column);
            if earlier.is_some_and(|earlier| earlier != column) {
                return Err(self.error(format!(
                    "column {number} gives the same label as another column: rename one"
                )));
            }
        }
        Ok(labels)
    }

    fn error(&self, problem: String) -> SheetError {
        SheetError::Header {
            problem,
            line: self.row.line,
            found: self.describe_except(&[]).join(", "),
        }
    }

    /// Returns the headings of the other columns. A file may lack its header, so a cell that may
    /// have a key gets only its number.
    fn describe_except(&self, used: &[usize]) -> Vec<String> {
        let mut descriptions = Vec::new();
        for (column, cell) in self.row.cells.iter().enumerate() {
            if cell.is_empty() || used.contains(&column) {
                continue;
            }
            if self.may_have_key(cell) {
                descriptions.push(format!("column {}", column + 1));
            } else {
                descriptions.push(format!("`{cell}`"));
            }
        }
        descriptions
    }

    fn may_have_key(&self, cell: &str) -> bool {
        cell.trim_start_matches(LABEL_PREFIX)
            .split(|character: char| !character.is_ascii_graphic())
            .filter(|word| word.len() >= *FOREIGN_BYTES.start())
            .any(|word| import::check(word, self.is_verbatim) != Err(ImportError::Words))
    }
}

/// Returns the form in which headings are compared.
fn fold(heading: &str) -> String {
    clean(heading).to_lowercase()
}
