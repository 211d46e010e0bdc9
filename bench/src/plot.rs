//! Log-log line charts as SVG.
use plotters::prelude::*;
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

pub(crate) fn svg(title: &str, x_label: &str, series: &[Series]) -> String {
    let mut svg = String::new();
    draw(&mut svg, title, x_label, series).expect("drawing into a string does no I/O");
    svg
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
        let [_, red, green, blue] = COLOURS[line.colour % COLOURS.len()].to_be_bytes();
        let style = RGBColor(red, green, blue).stroke_width(if line.dashed { 1 } else { 2 });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_points_is_drawn_with_an_escaped_label() {
        for count in 0..3 {
            let points = [(1.0, 10.0), (64.0, 900.0)][..count].to_vec();
            let chart = svg(
                "title",
                "clients",
                &[Series { name: "a<b".to_owned(), colour: 0, dashed: count == 2, points }],
            );
            assert!(chart.contains("a&lt;b") && !chart.contains("NaN"), "{chart}");
        }
    }
}
