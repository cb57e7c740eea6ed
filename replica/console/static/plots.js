// Curves, scatter and parallel coordinates. Labels are user text and are escaped, since Plotly interprets markup.
"use strict";

// As the swatches in console.css.
const COLOURS = ["#3b82f6", "#f97316", "#10b981", "#e11d48", "#8b5cf6", "#a16207", "#06b6d4", "#ec4899", "#84cc16", "#64748b"];

const DARK = matchMedia("(prefers-color-scheme: dark)");

const escapeHtml = (text) => String(text).replace(/&/g, "&amp;").replace(/</g, "&lt;").replace(/>/g, "&gt;");

function layout(title, more) {
  const style = getComputedStyle(document.documentElement);
  const colour = (name) => style.getPropertyValue(name).trim();
  const axis = { gridcolor: colour("--grid"), zerolinecolor: colour("--line"), linecolor: colour("--line"), automargin: true };
  const { xaxis = {}, yaxis = {}, ...rest } = more;
  return {
    title: { text: escapeHtml(title), font: { size: 14, color: colour("--text") }, x: 0.03, xanchor: "left" },
    paper_bgcolor: "transparent", plot_bgcolor: "transparent", font: { color: colour("--faint"), size: 11, family: style.fontFamily },
    margin: { l: 48, r: 16, t: 40, b: 44 }, height: 300, legend: { orientation: "h", y: -0.22, yanchor: "top", tracegroupgap: 0 }, hovermode: "closest",
    modebar: { bgcolor: "transparent", color: colour("--faint"), activecolor: colour("--link") },
    xaxis: { ...axis, ...xaxis }, yaxis: { ...axis, ...yaxis }, ...rest,
  };
}

const CONFIG = { displaylogo: false, responsive: true, modeBarButtons: [["zoom2d", "pan2d", "resetScale2d"]] };

// Plotly is several megabytes, so only a page that has something to draw loads it.
let plotlyLoaded;
function loadPlotly() {
  return plotlyLoaded ??= new Promise((onload, reject) => {
    const onerror = () => {
      plotlyLoaded = undefined;
      reject(new Error("plotly.js did not load"));
    };
    document.head.append(Object.assign(document.createElement("script"), { src: `${document.documentElement.dataset.base}/plotly.js`, onload, onerror }));
  });
}

// Values that were logged without steps all have the same one, and are drawn in the order of logging.
const lacksSteps = (curve) => curve.steps.length > 1 && curve.steps[0] === curve.steps.at(-1);

function xValues(curve, axis) {
  if (axis === "steps" || !curve.times) return lacksSteps(curve) ? curve.steps.map((_, at) => at) : curve.steps;
  if (axis === "times") return curve.times.map((each) => (each ? new Date(each) : null));
  const first = curve.times.find((each) => each) || 0;
  return curve.times.map((each) => (each ? (each - first) / 1000 : null));
}

const colourOf = (curve) => COLOURS[curve.colour % COLOURS.length];

function lines(curve, axis, showlegend) {
  const colour = colourOf(curve), name = escapeHtml(curve.label), x = xValues(curve, axis);
  const own = { x, y: curve.values, name, mode: curve.points <= 20 ? "lines+markers" : "lines", line: { color: colour, width: 1.8 }, marker: { color: colour, size: 5 },
    hovertemplate: "%{y:.6g} at %{x}<extra>%{fullData.name}</extra>", connectgaps: false, showlegend, legendgroup: `${curve.colour}` };
  const faint = { ...own, showlegend: false, hoverinfo: "skip", hovertemplate: null };
  if (curve.low) {
    const edge = { ...faint, mode: "lines", line: { width: 0 } };
    return [{ ...edge, y: curve.low }, { ...edge, y: curve.high, fill: "tonexty", fillcolor: `${colour}30` }, own];
  }
  return curve.smooth.length ? [{ ...faint, opacity: 0.25 }, { ...own, y: curve.smooth }] : [own];
}

const SUBTITLES = { steps: "step", times: "", elapsed: "seconds" };

function drawPlot(box, { metric, curves }, { axis, log }, several) {
  const nonFinite = curves.reduce((sum, each) => sum + each.non_finite, 0);
  const title = metric + (nonFinite ? ` (${nonFinite} non-finite values)` : "");
  const scale = log ? "log" : "linear", uirevision = `${metric} ${axis} ${log}`;
  box.dataset.points = curves.reduce((sum, each) => sum + each.points, 0);
  if (curves.every((each) => each.points === 1)) {
    const positions = curves.map((_, at) => at), names = curves.map((each) => escapeHtml(each.label));
    const bars = { type: "bar", orientation: "h", y: positions, x: curves.map((each) => each.values[0]), marker: { color: curves.map(colourOf) },
      texttemplate: "%{x:.4g}", hovertext: names, hovertemplate: "%{x:.6g}<extra>%{hovertext}</extra>" };
    return Plotly.react(box, [bars], layout(title, { xaxis: { type: scale }, yaxis: { tickvals: positions, ticktext: names, ticklabelstandoff: 6, autorange: "reversed", showgrid: false, zeroline: false }, bargap: 0.35, uirevision }), CONFIG);
  }
  const subtitle = axis === "steps" && curves.every(lacksSteps) ? "order of logging" : SUBTITLES[axis];
  return Plotly.react(box, curves.flatMap((each) => lines(each, axis, several)), layout(title, { xaxis: { title: { text: subtitle, standoff: 4 } }, yaxis: { type: scale }, uirevision }), CONFIG);
}

const URL_CHARACTERS_MAX = 6000; // nginx refuses a request line of more than 8 KiB

async function fetchPlots(source, metrics, smoothing) {
  const urls = [];
  for (const metric of metrics) {
    const part = `&metric=${encodeURIComponent(metric)}`;
    if (urls.length && urls.at(-1).length + part.length < URL_CHARACTERS_MAX) urls[urls.length - 1] += part;
    else urls.push(`${source}&smoothing=${smoothing}${part}`);
  }
  const answers = await Promise.all(urls.map(async (url) => {
    const response = await fetch(url);
    if (!response.ok) throw new Error((await response.json().catch(() => ({}))).error ?? response.statusText);
    return (await response.json()).plots;
  }));
  return answers.flat();
}

let newestDrawing = 0;
async function drawCurves() {
  const place = document.getElementById("plots");
  if (!place) return;
  const own = ++newestDrawing, form = document.getElementById("controls"), problem = document.getElementById("plot-problem");
  const settings = { axis: form.axis.value, log: form.log.checked, smoothing: form.smoothing.value };
  form.querySelector("output").textContent = settings.smoothing;
  const { source } = place.dataset, metrics = JSON.parse(place.dataset.metrics);
  while (place.children.length < metrics.length) place.append(Object.assign(document.createElement("div"), { className: "plot" }));
  for (const box of [...place.children].slice(metrics.length)) {
    window.Plotly?.purge(box);
    box.remove();
  }
  if (!metrics.length) return;
  try {
    const [plots] = await Promise.all([fetchPlots(source, metrics, settings.smoothing), loadPlotly()]);
    problem.hidden = true;
    for (const [at, plot] of plots.entries()) {
      if (own !== newestDrawing) return;
      const box = place.children[at], state = JSON.stringify([plot, settings, DARK.matches, box.clientWidth]);
      if (box.drawn !== state) await drawPlot(box, plot, settings, /%2C|group=/.test(source));
      box.drawn = state;
    }
  } catch (error) {
    Object.assign(problem, { hidden: false, textContent: `The curves could not be loaded: ${error.message}` });
  }
}

async function drawAxes() {
  const source = document.getElementById("axes");
  if (!source) return;
  await loadPlotly();
  let { runs, columns } = JSON.parse(source.textContent);
  const form = document.getElementById("scatter-controls");
  const x = columns[form.x.value], y = columns[form.y.value];
  const colours = runs.map((_, at) => COLOURS[at % COLOURS.length]);
  Plotly.react("scatter", [{ x: x.values, y: y.values, text: runs.map(escapeHtml), mode: "markers", marker: { size: 10, color: colours },
    hovertemplate: "%{text}<br>%{x}, %{y}<extra></extra>" }],
    layout(`${y.name} by ${x.name}`, { xaxis: { title: { text: escapeHtml(x.name) } }, yaxis: { title: { text: escapeHtml(y.name) } } }), CONFIG);
  // Each column whose values differ is an axis, scaled from its minimum to its maximum.
  columns = columns.filter(({ values }) => values.some((each) => each !== values[0]));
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
  const form = document.getElementById("controls"), parameters = new URLSearchParams(location.search);
  if (form) {
    form.axis.value = Object.hasOwn(SUBTITLES, parameters.get("axis")) ? parameters.get("axis") : "steps";
    form.log.checked = parameters.has("log");
    form.smoothing.value = Number(parameters.get("smoothing")) || 0;
    form.addEventListener("input", debounce(() => {
      setParameters({ axis: form.axis.value !== "steps" && form.axis.value, log: form.log.checked && 1, smoothing: Number(form.smoothing.value) });
      drawCurves();
    }, 120));
  }
  drawCurves();
  drawAxes();
  document.getElementById("scatter-controls")?.addEventListener("input", drawAxes);
  DARK.addEventListener("change", () => { drawCurves(); drawAxes(); });
});
