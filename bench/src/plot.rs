//! Log-log line charts and bar charts as SVG.
use plotters::{
    prelude::*,
    style::text_anchor::{HPos, Pos, VPos},
};
use std::ops::Range;

/// A palette that is safe for colour blindness.
const COLOURS: [u32; 7] = [0xd55e00, 0x0072b2, 0x009e73, 0xcc79a7, 0xe69f00, 0x56b4e9, 0x555555];

/// One line of a chart.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    pub(crate) name: String,
    /// Index into the palette.
    pub(crate) colour: usize,
    pub(crate) dashed: bool,
    /// Positive coordinates.
    pub(crate) points: Vec<(f64, f64)>,
}

pub(crate) fn lines(title: &str, x_label: &str, series: &[Series]) -> String {
    let mut svg = String::new();
    draw(&mut svg, title, x_label, series).expect("drawing into a string does no I/O");
    svg
}

fn colour(index: usize) -> RGBColor {
    let [_, red, green, blue] = COLOURS[index % COLOURS.len()].to_be_bytes();
    RGBColor(red, green, blue)
}

fn padded_range(values: impl Iterator<Item = f64> + Clone) -> Range<f64> {
    values.clone().reduce(f64::min).unwrap_or(1.0) / 1.2..values.reduce(f64::max).unwrap_or(1.0) * 1.2
}

fn draw(svg: &mut String, title: &str, x_label: &str, series: &[Series]) -> anyhow::Result<()> {
    let points = || series.iter().flat_map(|series| &series.points);
    let (x, y) = (padded_range(points().map(|point| point.0)), padded_range(points().map(|point| point.1)));
    let area = SVGBackend::with_string(svg, (720, 420)).into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&area)
        .caption(title, ("sans-serif", 18))
        .margin(12)
        .x_label_area_size(36)
        .y_label_area_size(60)
        .build_cartesian_2d(x.log_scale(), y.log_scale())?;
    chart.configure_mesh().x_desc(x_label).draw()?;
    for line in series {
        let style = colour(line.colour).stroke_width(if line.dashed { 1 } else { 2 });
        let points = line.points.iter().copied();
        let drawn = if line.dashed {
            chart.draw_series(DashedLineSeries::new(points, 5, 4, style))?
        } else {
            chart.draw_series(LineSeries::new(points, style))?
        };
        drawn.label(&line.name).legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .background_style(WHITE.mix(0.8))
        .draw()?;
    Ok(area.present()?)
}

/// A label and one ratio for each series.
pub(crate) type Group<'a> = (&'a str, Vec<Option<f64>>);

/// Draws groups of ratios, with a line at 1.
pub(crate) fn bars(title: &str, series: &[&str], groups: &[Group<'_>]) -> String {
    let mut svg = String::new();
    draw_bars(&mut svg, title, series, groups).expect("drawing into a string does no I/O");
    svg
}

fn draw_bars(svg: &mut String, title: &str, series: &[&str], groups: &[Group<'_>]) -> anyhow::Result<()> {
    // Each bar is two units wide, and two units separate the groups.
    let group_width = 2 * i32::try_from(series.len())? + 2;
    let width = group_width * i32::try_from(groups.len())?;
    let highest = groups.iter().flat_map(|(_, values)| values).flatten().fold(1.0, |a, b| b.max(a));
    let area = SVGBackend::with_string(svg, (720, 420)).into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&area)
        .caption(title, ("sans-serif", 18))
        .margin(12)
        .margin_bottom(32)
        .y_label_area_size(40)
        .build_cartesian_2d(0..width, 0.0..highest * 1.25)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .y_label_formatter(&|ratio| format!("{ratio} ×"))
        .draw()?;
    let centred = |vertical| TextStyle::from(("sans-serif", 14)).pos(Pos::new(HPos::Center, vertical));
    for (group, (label, _)) in (0..).zip(groups) {
        let (x, y) = chart.backend_coord(&(group * group_width + group_width / 2, 0.0));
        area.draw_text(label, &centred(VPos::Top), (x, y + 10))?;
    }
    for (offset, (index, name)) in (0..).zip(series.iter().enumerate()) {
        let style = colour(index).filled();
        let bars = (0..)
            .zip(groups)
            .filter_map(|(group, (_, values))| Some((group * group_width + 2 * offset + 1, values[index]?)));
        chart.draw_series(
            bars.clone().map(|(x, y)| Text::new(format!("{y:.1}"), (x + 1, y), centred(VPos::Bottom))),
        )?;
        chart
            .draw_series(bars.map(|(x, y)| Rectangle::new([(x, 0.0), (x + 2, y)], style)))?
            .label(*name)
            .legend(move |(x, y)| Rectangle::new([(x, y - 5), (x + 14, y + 5)], style));
    }
    chart.draw_series(LineSeries::new([(0, 1.0), (width, 1.0)], BLACK))?;
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperMiddle)
        .background_style(WHITE.mix(0.8))
        .draw()?;
    Ok(area.present()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_points_is_drawn_with_an_escaped_label() {
        for count in 0..3 {
            let points = [(1.0, 10.0), (64.0, 900.0)][..count].to_vec();
            let chart = lines(
                "title",
                "clients",
                &[Series { name: "a<b".to_owned(), colour: 0, dashed: count == 2, points }],
            );
            assert!(chart.contains("a&lt;b") && !chart.contains("NaN"), "{chart}");
        }
    }
}
