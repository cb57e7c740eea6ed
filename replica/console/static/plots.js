// Curves, scatter and parallel coordinates. Labels are user text and are escaped, since Plotly interprets markup.
"use strict";

const COLOURS = ["#3b82f6", "#f97316", "#10b981", "#e11d48", "#8b5cf6", "#a16207", "#06b6d4", "#ec4899", "#84cc16", "#64748b"];

const escapeHtml = (text) => String(text).replace(/&/g, "&amp;").replace(/</g, "&lt;").replace(/>/g, "&gt;");

function layout(title, more) {
  const style = getComputedStyle(document.documentElement);
  const colour = (name) => style.getPropertyValue(name).trim();
  const axis = { gridcolor: colour("--line"), zerolinecolor: colour("--line"), linecolor: colour("--line"), automargin: true };
  const { xaxis = {}, yaxis = {}, ...rest } = more;
  return {
    title: { text: escapeHtml(title), font: { size: 14 }, x: 0.02, xanchor: "left" },
    paper_bgcolor: "transparent", plot_bgcolor: "transparent", font: { color: colour("--text"), size: 12 },
    margin: { l: 48, r: 12, t: 36, b: 40 }, height: 300, legend: { orientation: "h", y: -0.25, yanchor: "top" }, hovermode: "closest",
    modebar: { bgcolor: "transparent", color: colour("--faint"), activecolor: colour("--link") },
    xaxis: { ...axis, ...xaxis }, yaxis: { ...axis, ...yaxis }, ...rest,
  };
}

const CONFIG = { displaylogo: false, responsive: true, modeBarButtons: [["zoom2d", "pan2d", "resetScale2d"]] };

function xValues(curve, axis) {
  if (axis === "steps") return curve.steps;
  if (axis === "times") return curve.times.map((each) => (each ? new Date(each) : null));
  const first = curve.times.find((each) => each) || 0;
  return curve.times.map((each) => (each ? (each - first) / 1000 : null));
}

function traces(plot, settings, runs) {
  const many = runs.length > 1;
  return plot.curves.flatMap((curve) => {
    const colour = COLOURS[runs.indexOf(curve.run) % COLOURS.length];
    const common = { x: xValues(curve, settings.axis), mode: curve.points === 1 ? "markers" : "lines", name: escapeHtml(curve.label),
      hovertemplate: `%{y:.6g} at %{x}<extra>${escapeHtml(curve.label)}</extra>`, connectgaps: false };
    const own = { ...common, y: curve.values, line: { color: colour, width: 1.6 }, marker: { color: colour }, showlegend: many };
    if (!curve.smooth.length) return [own];
    return [
      { ...own, opacity: 0.3, showlegend: false, hoverinfo: "skip", hovertemplate: null },
      { ...own, y: curve.smooth },
    ];
  });
}

const SUBTITLES = { steps: "step", times: "", elapsed: "seconds" };

async function drawCurves() {
  const place = document.getElementById("plots");
  if (!place) return;
  const form = document.getElementById("controls");
  const settings = { axis: form.axis.value, log: form.log.checked, smoothing: form.smoothing.value };
  form.querySelector("output").textContent = settings.smoothing;
  const metrics = JSON.parse(place.dataset.metrics);
  const query = new URLSearchParams([["runs", place.dataset.runs], ["smoothing", settings.smoothing], ...metrics.map((each) => ["metric", each])]);
  let response;
  try {
    response = await fetch(`${document.documentElement.dataset.base}/curves.json?${query}`);
  } catch {
    return;
  }
  if (!response.ok) return;
  const { plots } = await response.json();
  const runs = place.dataset.runs.split(",");
  plots.forEach((plot, at) => {
    const box = place.children[at] || place.appendChild(Object.assign(document.createElement("div"), { className: "plot" }));
    const nonFinite = plot.curves.reduce((sum, each) => sum + each.non_finite, 0);
    const title = plot.metric + (nonFinite ? ` (${nonFinite} non-finite values)` : "");
    box.dataset.points = plot.curves.reduce((sum, each) => sum + each.points, 0);
    Plotly.react(box, traces(plot, settings, runs), layout(title, {
      xaxis: { title: { text: SUBTITLES[settings.axis], standoff: 4 } }, yaxis: { type: settings.log ? "log" : "linear" }, uirevision: `${settings.axis}${settings.log}`,
    }), CONFIG);
  });
}

function drawAxes() {
  const source = document.getElementById("axes");
  if (!source) return;
  const { runs, columns } = JSON.parse(source.textContent);
  const form = document.getElementById("scatter-controls");
  const x = columns[form.x.value], y = columns[form.y.value];
  const colours = runs.map((_, at) => COLOURS[at % COLOURS.length]);
  Plotly.react("scatter", [{ x: x.values, y: y.values, text: runs.map(escapeHtml), mode: "markers", marker: { size: 10, color: colours },
    hovertemplate: "%{text}<br>%{x}, %{y}<extra></extra>" }],
    layout(`${y.name} by ${x.name}`, { xaxis: { title: { text: escapeHtml(x.name) } }, yaxis: { title: { text: escapeHtml(y.name) } } }), CONFIG);
  // Each column is an axis, scaled from its minimum to its maximum.
  const bounds = columns.map(({ values }) => {
    const some = values.filter((each) => each !== null);
    return [Math.min(...some), Math.max(...some)];
  });
  const place = (value, [least, most]) => (value === null ? null : most > least ? (value - least) / (most - least) : 0.5);
  const names = columns.map(({ name }, at) => `${escapeHtml(name)}<br>${bounds[at].map((each) => +each.toPrecision(4)).join(" … ")}`);
  Plotly.react("parallel", runs.map((run, at) => ({
    x: columns.map((_, column) => column), y: columns.map(({ values }, column) => place(values[at], bounds[column])), name: escapeHtml(run),
    text: columns.map(({ name, values }) => escapeHtml(`${name}: ${values[at]}`)), mode: "lines+markers", line: { color: colours[at] },
    hovertemplate: "%{text}<extra>%{fullData.name}</extra>", connectgaps: true,
  })), layout("Parallel coordinates", { xaxis: { tickvals: names.map((_, at) => at), ticktext: names, gridcolor: "#888" }, yaxis: { visible: false } }), CONFIG);
}

document.addEventListener("DOMContentLoaded", () => {
  drawCurves();
  drawAxes();
  let waiting;
  document.getElementById("controls")?.addEventListener("input", () => {
    clearTimeout(waiting);
    waiting = setTimeout(drawCurves, 120);
  });
  document.getElementById("scatter-controls")?.addEventListener("input", drawAxes);
  document.addEventListener("refreshed", ({ detail }) => {
    const place = document.getElementById("plots"), fresh = detail.getElementById("plots");
    if (place && fresh) place.dataset.metrics = fresh.dataset.metrics;
    drawCurves();
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { drawCurves(); drawAxes(); });
});
