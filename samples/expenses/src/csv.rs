//! Reads a statement: a header, then a line such as `2026-03-01,Travel,12.50,Ferry ticket` for each expense.
//!
//! The description comes last, so it can have commas without quotes. For the files of real banks, use the crate `csv`.

use anyhow::{Context as _, Result, bail, ensure};

const HEADER: &str = "date,category,amount,description";

/// The date, the category, the amount in cents, and the description.
pub type Expense<'a> = (&'a str, &'a str, u32, &'a str);

/// Returns all expenses, or an error for the uploader that names the first bad line.
pub fn parse(content: &[u8]) -> Result<Vec<Expense<'_>>> {
    let text = std::str::from_utf8(content).ok().context("the file is not text in UTF-8")?;
    // Spreadsheets may begin a file with a byte order mark.
    let mut lines = text.trim_start_matches('\u{feff}').lines();
    ensure!(lines.next() == Some(HEADER), "the first line must be {HEADER}");
    let lines = lines.zip(2..).filter(|(line, _)| !line.trim().is_empty());
    lines.map(|(line, number)| parse_line(line).with_context(|| format!("line {number}"))).collect()
}

fn parse_line(line: &str) -> Result<Expense<'_>> {
    ensure!(line.len() <= 300, "it has more than 300 bytes");
    let fields: Vec<_> = line.splitn(4, ',').map(|field| field.trim().trim_matches('"')).collect();
    let [date, category, amount, description] = fields[..] else { bail!("it needs four fields") };
    ensure!(
        date.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00",
        "the date must look like 2026-03-01"
    );
    let cents = parse_cents(amount).context("the amount must look like 12.50")?;
    Ok((date, category, cents, description))
}

/// Money is counted in whole cents, because floating-point sums are inexact.
fn parse_cents(amount: &str) -> Option<u32> {
    let (whole, fraction) = amount.split_once('.').unwrap_or((amount, ""));
    if whole.is_empty() || fraction.len() > 2 {
        return None;
    }
    format!("{whole}{fraction:0<2}").parse().ok()
}
