//! Draws the faults and the measurements of a run as SVG panels that share one time scale.

use std::collections::BTreeSet;

use html_escape::encode_text;

use super::ticks;

/// The size of a panel's plot area, in SVG units.
const WIDTH: f64 = 920.0;
const HEIGHT: f64 = 180.0;
/// The room to the left of the plot area, for tick labels and the names of faults.
const MARGIN: f64 = 120.0;
/// The height of a row of text.
const ROW: f64 = 16.0;
/// An upper bound on the average width of a character.
const CHARACTER: f64 = 7.0;
/// The number of rows above a plot for the labels of bands.
const LABEL_ROWS: usize = 3;

/// A fault and the recovery from it. Times are seconds since the start of the run.
#[derive(Clone, Debug)]
pub(crate) struct Band {
    /// The kind of fault.
    pub(crate) name: String,
    /// The tooltip.
    pub(crate) text: String,
    pub(crate) from: f64,
    pub(crate) to: f64,
    /// When all members served again.
    pub(crate) recovered: f64,
}

/// A name, and the value for each second of the run that has one.
pub(crate) type Curve<'a> = (&'a str, Vec<Option<f64>>);

/// How values are mapped to heights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scale {
    Linear,
    /// For positive values that differ by orders of magnitude.
    Logarithmic,
}

/// The time scale, with the events that every panel shows.
#[derive(Clone, Debug)]
pub(crate) struct Chart {
    seconds: f64,
    bands: Vec<Band>,
    /// When an anomaly was noticed.
    anomaly: Option<f64>,
}

impl Chart {
    /// Returns a chart that is long enough for `seconds` of measurements, and for all events.
    pub(crate) fn new(seconds: f64, bands: Vec<Band>, anomaly: Option<f64>) -> Self {
        let seconds = bands.iter().map(|band| band.recovered).chain(anomaly).fold(seconds.max(1.0), f64::max);
        Self { seconds, bands, anomaly }
    }

    /// Draws one row for each kind of fault. Unlike the labels of a plot, the rows stay readable in a run of hours.
    pub(crate) fn faults(&self) -> String {
        let names: BTreeSet<&str> = self.bands.iter().map(|band| band.name.as_str()).collect();
        let mut body = String::new();
        for (row, name) in names.iter().enumerate() {
            let top = row as f64 * ROW;
            body += &text("end", -8.0, top + ROW / 2.0, name);
            let bands = self.bands.iter().filter(|band| band.name == *name);
            body.extend(bands.map(|band| self.band(band, top + 2.0, ROW - 4.0)));
        }
        let legend =
            "<p class=legend><i class=fault></i> fault <i class=recovery></i> until all members served again</p>\n";
        legend.to_owned() + &self.panel(0.0, names.len() as f64 * ROW, &body)
    }

    /// Plots `curves` in front of the labelled bands.
    pub(crate) fn plot(&self, curves: &[Curve<'_>], scale: Scale) -> String {
        let axis = ValueAxis::new(curves.iter().flat_map(|(_, values)| values).flatten().copied(), scale);
        let mut body: String = self.bands.iter().map(|band| self.band(band, 0.0, HEIGHT)).collect();
        for (value, label) in axis.ticks() {
            body += &format!("<path class=grid d='M0 {:.1}H{WIDTH}'/>", axis.y(value));
            body += &text("end", -8.0, axis.y(value), &label);
        }
        let mut legend = String::new();
        for (number, (name, values)) in curves.iter().enumerate() {
            body += &format!("<path class=c{number} d='{}'/>", self.path(values, &axis));
            legend += &format!("<i class=c{number}></i> {} ", encode_text(name));
        }
        let (rows, labels) = self.labels();
        format!("<p class=legend>{legend}</p>\n{}", self.panel(rows as f64 * ROW, HEIGHT, &(body + &labels)))
    }

    fn x(&self, second: f64) -> f64 {
        second * WIDTH / self.seconds
    }

    /// Wraps `body` in a panel with the time axis. `above` is the room above the plot area.
    fn panel(&self, above: f64, height: f64, body: &str) -> String {
        let (top, width, total) = (-above - ROW / 2.0, MARGIN + WIDTH + 60.0, above + height + 2.5 * ROW);
        let mut svg = format!("<svg viewBox='-{MARGIN} {top} {width} {total}'>{body}");
        let step = ticks::step(self.seconds, 12);
        for second in ticks::between(0.0, self.seconds, step) {
            svg += &format!("<path class=tick d='M{:.1} {height}v5'/>", self.x(second));
            svg += &text("middle", self.x(second), height + ROW, &format!("{} s", ticks::label(second, step)));
        }
        svg += &format!("<path class=tick d='M0 0V{height}H{WIDTH}'/>");
        if let Some(x) = self.anomaly.map(|second| self.x(second)) {
            svg += &format!("<path class=anomaly d='M{x:.1} 0V{height}'/>");
            svg += &text("start", x + 4.0, ROW / 2.0, "anomaly");
        }
        svg + "</svg>\n"
    }

    fn band(&self, band: &Band, top: f64, height: f64) -> String {
        let rectangle = |class: &str, from: f64, to: f64| {
            let (x, width) = (self.x(from), self.x(to - from).max(1.0));
            format!("<rect class={class} x={x:.1} y={top} width={width:.1} height={height} />")
        };
        let (recovery, fault) =
            (rectangle("recovery", band.to, band.recovered), rectangle("fault", band.from, band.to));
        format!("<g><title>{}</title>{recovery}{fault}</g>", encode_text(&band.text))
    }

    /// Labels each band in the lowest row that has room. Returns the number of rows, and the labels. If the labels do
    /// not fit, none is drawn, because a sample would hide the other faults.
    fn labels(&self) -> (usize, String) {
        let (mut row_ends, mut leaders, mut names) = (Vec::<f64>::new(), String::new(), String::new());
        for band in &self.bands {
            let x = self.x(band.from);
            let row = row_ends.iter().position(|end| *end <= x).unwrap_or(row_ends.len());
            if row == LABEL_ROWS {
                return (0, String::new());
            }
            row_ends.resize(row_ends.len().max(row + 1), 0.0);
            row_ends[row] = x + (band.name.len() + 1) as f64 * CHARACTER;
            let top = -((row + 1) as f64) * ROW;
            leaders += &format!("<path class=leader d='M{x:.1} 0V{:.1}'/>", top + 2.0);
            names += &text("start", x + 3.0, top + ROW / 2.0, &band.name);
        }
        // The names come last, so that no line crosses them.
        (row_ends.len(), leaders + &names)
    }

    /// Returns the path through `values`, with a gap for each missing value. A value between two gaps becomes a dot.
    fn path(&self, values: &[Option<f64>], axis: &ValueAxis) -> String {
        let point = |(second, value): (usize, &Option<f64>)| {
            let (x, y) = (self.x(second as f64 + 0.5), axis.y((*value)?));
            let is_first = second == 0 || values[second - 1].is_none();
            Some(if is_first { format!("M{x:.1} {y:.1}h0") } else { format!("L{x:.1} {y:.1}") })
        };
        values.iter().enumerate().filter_map(point).collect()
    }
}

/// The vertical axis. On a logarithmic scale, the fields are exponents of ten.
struct ValueAxis {
    scale: Scale,
    bottom: f64,
    top: f64,
    step: f64,
}

impl ValueAxis {
    /// Returns an axis whose first and last ticks enclose `values`.
    fn new(values: impl Iterator<Item = f64>, scale: Scale) -> Self {
        let (min, max) = values.fold((1.0, 1.0), |(min, max), value| (value.min(min), value.max(max)));
        match scale {
            Scale::Linear => {
                let step = ticks::step(max, 5).max(1.0);
                Self { scale, bottom: 0.0, top: (max / step).ceil() * step, step }
            }
            Scale::Logarithmic => {
                Self { scale, bottom: min.log10().floor(), top: max.log10().ceil().max(1.0), step: 1.0 }
            }
        }
    }

    fn y(&self, value: f64) -> f64 {
        let position = if self.scale == Scale::Logarithmic { value.log10() } else { value };
        HEIGHT * (self.top - position) / (self.top - self.bottom)
    }

    fn ticks(&self) -> impl Iterator<Item = (f64, String)> {
        ticks::between(self.bottom, self.top, self.step).map(|position| match self.scale {
            Scale::Linear => (position, ticks::label(position, self.step)),
            Scale::Logarithmic => (10f64.powf(position), ticks::label(10f64.powf(position), 10f64.powf(position))),
        })
    }
}

/// Returns `content`, centred vertically on `y`. `anchor` is the part of it that is at `x`: `start`, `middle` or `end`.
fn text(anchor: &str, x: f64, y: f64, content: &str) -> String {
    format!("<text class={anchor} x={x:.1} y={y:.1}>{}</text>", encode_text(content))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn band(name: &str, from: f64) -> Band {
        Band { name: name.to_owned(), text: "<m1>".to_owned(), from, to: from + 2.0, recovered: from + 3.0 }
    }

    #[test]
    fn all_panels_put_a_fault_and_a_tick_at_the_same_place() {
        // The recovery ends after the last measurement, at 46 s, so a second is 20 units wide.
        let chart = Chart::new(40.0, vec![band("pause", 10.0), band("kill", 43.0)], None);
        let curves = [("p99", vec![Some(0.5), None, Some(900.0)])];
        for panel in [chart.faults(), chart.plot(&curves, Scale::Linear), chart.plot(&curves, Scale::Logarithmic)] {
            assert!(
                panel.contains("<rect class=fault x=200.0 ") && panel.contains("class=recovery x=240.0 "),
                "{panel}"
            );
            assert!(panel.contains("<path class=tick d='M200.0 ") && panel.contains(">10 s</text>"), "{panel}");
            assert!(panel.contains(">pause</text>") && panel.contains(">kill</text>") && !panel.contains("<m1>"));
        }
    }

    #[test]
    fn value_ticks_enclose_the_values() {
        let labels = |values: &[f64], scale| -> Vec<String> {
            ValueAxis::new(values.iter().copied(), scale).ticks().map(|(_, label)| label).collect()
        };
        assert_eq!(labels(&[0.0, 1234.0], Scale::Linear), ["0", "500", "1000", "1500"]);
        assert_eq!(labels(&[0.5, 900.0], Scale::Logarithmic), ["0.1", "1", "10", "100", "1000"]);
        assert_eq!(labels(&[], Scale::Linear), ["0", "1"]);
        assert_eq!(labels(&[], Scale::Logarithmic), ["1", "10"]);
    }

    #[test]
    fn labels_do_not_overlap() {
        let rows = |count: u32| {
            let bands = (0..count).map(|number| band("partition", f64::from(number) * 4.0)).collect();
            Chart::new(1000.0, bands, None).labels().0
        };
        assert_eq!([rows(1), rows(3), rows(4)], [1, 3, 0]);
    }
}
