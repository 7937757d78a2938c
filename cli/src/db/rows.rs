//! Prints the rows of queries, with control characters escaped.

use super::pipe::Rows;
use crate::output::printable;

/// A table is aligned in blocks of about this many bytes, so that any result can be printed.
const BLOCK_BYTES: usize = 1 << 20;
/// A longer value does not widen its column.
const MAX_WIDTH: usize = 60;

/// Passes the lines of tables, or lines of values with tabs between them, to `emit`.
pub struct Printer<F> {
    is_table: bool,
    emit: F,
    /// Those of the last rows.
    columns: Vec<String>,
    /// The rows that are not printed yet, which may begin with a header.
    block: Vec<Vec<String>>,
    block_bytes: usize,
    has_printed: bool,
}

impl<F: FnMut(String) -> anyhow::Result<()>> Printer<F> {
    pub fn new(is_table: bool, emit: F) -> Self {
        Self { is_table, emit, columns: Vec::new(), block: Vec::new(), block_bytes: 0, has_printed: false }
    }

    pub fn print(&mut self, Rows { columns, values }: Rows) -> anyhow::Result<()> {
        let escaped = |cells: &Vec<String>| cells.iter().map(|cell| printable(cell, &[])).collect::<Vec<_>>();
        if !self.is_table {
            return (self.emit)(
                values.iter().map(|row| escaped(row).join("\t")).collect::<Vec<_>>().join("\n"),
            );
        }
        if columns != self.columns {
            self.flush()?;
            if self.has_printed {
                (self.emit)(String::new())?;
            }
            self.block.push(escaped(&columns));
            self.columns = columns;
        }
        for row in values.iter().map(escaped) {
            self.block_bytes +=
                size_of_val(&row) + row.iter().map(|value| size_of::<String>() + value.len()).sum::<usize>();
            self.block.push(row);
        }
        if self.block_bytes > BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> anyhow::Result<()> {
        let mut widths = vec![0; self.block.iter().map(Vec::len).max().unwrap_or(0)];
        for row in &self.block {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().min(MAX_WIDTH).max(*width);
            }
        }
        self.block_bytes = 0;
        for row in std::mem::take(&mut self.block) {
            let cells: Vec<_> = row
                .iter()
                .zip(widths.iter().copied())
                .map(|(cell, width)| format!("{cell:width$}"))
                .collect();
            (self.emit)(cells.join("  ").trim_end().to_owned())?;
            self.has_printed = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(is_table: bool) -> Vec<String> {
        let mut lines = Vec::new();
        let mut printer = Printer::new(is_table, |line| {
            lines.push(line);
            Ok(())
        });
        let cells = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        for (columns, values) in
            [("id,na\nme", &["1,a\tb"][..]), ("id,na\nme", &["100,\x1b[2J"]), ("n", &["2", "3"])]
        {
            let values = values.iter().map(|row| cells(row)).collect();
            printer.print(Rows { columns: cells(columns), values }).unwrap();
        }
        printer.flush().unwrap();
        lines
    }

    #[test]
    fn rows_are_tables_or_lines_and_cannot_control_the_terminal() {
        assert_eq!(printed(true), [r"id   na\nme", r"1    a\tb", r"100  \u{1b}[2J", "", "n", "2", "3"]);
        assert_eq!(printed(false), ["1\ta\\tb", "100\t\\u{1b}[2J", "2\n3"]);
    }
}
