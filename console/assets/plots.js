// Draws the traffic of the overview. `format_steps` in src/pages/overview.rs writes the data.
"use strict";

{
  const digits = { maximumSignificantDigits: 3 };
  const formatRate = (rate) => rate.toLocaleString("en-US", { notation: "compact", ...digits });
  const formatMicros = (micros) =>
    micros < 1e6 ? `${(micros / 1e3).toLocaleString("en-US", digits)} ms` : `${(micros / 1e6).toLocaleString("en-US", digits)} s`;

  // The index of each line in a step, by its label.
  const PLOTS = {
    "lookup-rate": { format: formatRate, lines: { lookups: 1 } },
    "lookup-latency": { format: formatMicros, lines: { p50: 2, p99: 3 } },
    "write-rate": { format: formatRate, lines: { rows: 7, calls: 4 } },
    "write-latency": { format: formatMicros, lines: { p50: 5, p99: 6 } },
  };

  const color = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(name);
  const formatTime = (seconds, options) =>
    new Date(seconds * 1000).toLocaleTimeString([], { hourCycle: "h23", hour: "2-digit", minute: "2-digit", ...options });
  const drawn = new Map();

  function createPlot(element, { format, lines }) {
    const axis = { stroke: color("--muted"), font: `12px ${getComputedStyle(element).fontFamily}`, ticks: { show: false } };
    const series = Object.keys(lines).map((label, index) => ({
      label,
      stroke: color(index ? "--second-line" : "--first-line"),
      width: 1.5,
      value: (_, value) => (value == null ? "–" : format(value)),
      // A step with calls between two without any has no line.
      points: { show: false, size: 3, filter: (plot, line) => findIsolatedPoints(plot.data[line]) },
    }));
    const options = {
      width: element.clientWidth,
      height: 132,
      padding: [8, 28, 0, 0],
      cursor: { y: false, drag: { x: false }, sync: { key: "traffic" } },
      scales: { y: { range: (_, min, max) => [0, max > 0 ? max * 1.1 : format === formatMicros ? 1e3 : 1] } },
      series: [{ label: "time", value: (_, at) => (at == null ? "–" : formatTime(at, { second: "2-digit" })) }, ...series],
      axes: [
        {
          ...axis,
          size: 24,
          space: 80,
          grid: { show: false },
          values: (_, times, __, ___, step) => times.map((at) => formatTime(at, step < 60 ? { second: "2-digit" } : {})),
        },
        { ...axis, size: 64, space: 24, grid: { stroke: color("--line"), width: 1 }, values: (_, values) => values.map(format) },
      ],
    };
    const plot = new uPlot(options, [], element);
    new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: options.height })).observe(element);
    return plot;
  }

  function findIsolatedPoints(values) {
    return [...values.keys()].filter((at) => values[at] != null && values[at - 1] == null && values[at + 1] == null);
  }

  function draw() {
    const { dataset } = document.getElementById("traffic");
    const steps = JSON.parse(dataset.steps);
    const end = steps.at(-1)?.[0] ?? Date.now() / 1000;
    // A cluster that has just started fills the plot, instead of its last pixels.
    const start = Math.min(steps[0]?.[0] ?? end, end - 30 * dataset.step);
    for (const [id, description] of Object.entries(PLOTS)) {
      if (!drawn.has(id)) drawn.set(id, createPlot(document.getElementById(id), description));
      const plot = drawn.get(id);
      plot.batch(() => {
        plot.setData([0, ...Object.values(description.lines)].map((index) => steps.map((step) => step[index])));
        plot.setScale("x", { min: start, max: end });
      });
    }
  }

  draw();
  document.addEventListener("htmx:after:swap", draw);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
}
