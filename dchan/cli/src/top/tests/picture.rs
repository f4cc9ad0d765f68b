//! Pictures of the terminal for the documentation.

use std::{fmt::Write, fs, path::Path};

use ratatui::{
    buffer::{Buffer, Cell},
    style::{Color, Modifier},
};

use super::{screen, shop};

/// The size of a character.
const WIDTH: f64 = 8.4;
const HEIGHT: f64 = 18.0;
/// The space around the text.
const MARGIN: f64 = 12.0;

const BACK: &str = "#15171b";
const TEXT: &str = "#e7e8eb";
const SOFT: &str = "#a3aab6";

/// Cells beside each other that look the same.
struct Run {
    x: usize,
    y: usize,
    text: String,
    /// How many cells it has: a wide character takes two.
    cells: usize,
    style: (Color, Modifier),
}

/// Draws what a terminal shows as SVG.
fn svg(buffer: &Buffer) -> String {
    let width = f64::from(buffer.area.width) * WIDTH + 2.0 * MARGIN;
    let height = f64::from(buffer.area.height) * HEIGHT + 2.0 * MARGIN;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"ui-monospace, Menlo, \
         Consolas, 'DejaVu Sans Mono', monospace\" font-size=\"14\">\n\
         <rect width=\"100%\" height=\"100%\" rx=\"8\" fill=\"{BACK}\"/>\n"
    );
    for run in runs(buffer) {
        svg += &run.svg();
    }
    svg + "</svg>\n"
}

/// Splits the lines where the style changes, and at several spaces.
fn runs(buffer: &Buffer) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    let columns = usize::from(buffer.area.width);
    for (at, cell) in buffer.content.iter().enumerate() {
        let (x, y, style) = (at % columns, at / columns, (cell.fg, cell.modifier));
        let last = runs
            .last_mut()
            .filter(|run| run.y == y && run.style == style && !run.text.ends_with("  "));
        match last {
            Some(run) if is_block(cell) == run.is_chart() => {
                run.text += cell.symbol();
                run.cells += 1;
            }
            _ => runs.push(Run { x, y, text: cell.symbol().into(), cells: 1, style }),
        }
    }
    runs
}

fn is_block(cell: &Cell) -> bool {
    cell.symbol().chars().all(|char| ('▁'..='█').contains(&char))
}

impl Run {
    fn is_chart(&self) -> bool {
        self.text.starts_with(|char| ('▁'..='█').contains(&char))
    }

    fn svg(&self) -> String {
        let (x, y) = (MARGIN + self.x as f64 * WIDTH, MARGIN + self.y as f64 * HEIGHT);
        let width = self.cells as f64 * WIDTH;
        let (colour, modifier) = self.style;
        let mut fill = match colour {
            Color::Yellow => "#f2b65a",
            Color::LightRed => "#ff9a90",
            _ if modifier.contains(Modifier::DIM) => SOFT,
            _ => TEXT,
        };
        let mut svg = String::new();
        if modifier.contains(Modifier::REVERSED) {
            svg += &rect(x, y, width, HEIGHT, fill);
            fill = BACK;
        }
        if self.is_chart() {
            return svg + &self.chart(x, y);
        }
        let text = self.text.trim_end();
        if !text.trim().is_empty() {
            let blank = text.len() - text.trim_start().len();
            let x = x + blank as f64 * WIDTH;
            let width = width - (self.text.len() - text.len() + blank) as f64 * WIDTH;
            let weight = if modifier.contains(Modifier::BOLD) {
                " font-weight=\"bold\""
            } else {
                ""
            };
            let text = text.trim_start().replace('&', "&amp;").replace('<', "&lt;");
            let _written = writeln!(
                svg,
                "<text x=\"{x:.1}\" y=\"{:.1}\" textLength=\"{width:.1}\" fill=\"{fill}\"{weight}>{text}</text>",
                y + 13.5
            );
        }
        svg
    }

    /// Fonts draw these characters in different sizes.
    fn chart(&self, x: f64, y: f64) -> String {
        let bar = |(at, char): (usize, char)| {
            let height = f64::from(char as u32 - 0x2580) / 8.0 * (HEIGHT - 3.0);
            rect(x + at as f64 * WIDTH, y + HEIGHT - 2.0 - height, WIDTH - 1.0, height, SOFT)
        };
        self.text.chars().enumerate().map(bar).collect()
    }
}

fn rect(x: f64, y: f64, width: f64, height: f64, fill: &str) -> String {
    format!(
        "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" fill=\"{fill}\"/>\n"
    )
}

/// With the variable `DCHAN_PICTURES`, this draws the pictures anew.
#[test]
fn the_documentation_shows_the_screen_as_it_is() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/pictures/top.svg");
    let drawn = svg(&screen(&shop(), 120, 40));
    if std::env::var_os("DCHAN_PICTURES").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, &drawn).unwrap();
    }
    let shown = fs::read_to_string(&path).unwrap();
    assert!(shown == drawn, "docs/pictures/top.svg is old: DCHAN_PICTURES=1 draws it anew");
}
