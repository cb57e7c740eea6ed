// Images, figures, tables and histograms by step, side by side across runs. A panel loads nothing until it is in view.
"use strict";

const MEDIA_KINDS = ["images", "figures", "tables", "histograms"];
const PANELS_PER_PAGE = 12;
const HISTOGRAM_STEPS = 60;
const HISTOGRAM_ROWS = 48;

const consoleUrl = (path) => document.documentElement.dataset.base + path;

// A file is the id of its artifact, or a slash and its path in the run.
const fileUrl = (run, file, view = "") => consoleUrl(file.startsWith("/") ? `/files/${run}${view}?path=${encodeURIComponent(file.slice(1))}` : `/files/${file}${view}`);

// The number of ascending steps that are at most `step`.
function countUpTo(steps, step) {
  let low = 0, high = steps.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (steps[middle] <= step) low = middle + 1;
    else high = middle;
  }
  return low;
}

// What a run had logged last at a step.
function shownAt(series, step) {
  const end = countUpTo(series.steps, step), own = series.steps[end - 1];
  let start = end;
  while (start > 0 && series.steps[start - 1] === own) start--;
  const label = [series.isCompared && series.label, end && own !== step && own !== null && `step ${own}`].filter(Boolean).join(" · ");
  return { ...series, label, files: series.files.slice(start, end) };
}

const hint = (textContent) => element("p", { className: "hint", textContent });
const NOTHING_YET = "Nothing was logged up to this step.";

// Gives each run a cell with its label, and calls `fill` for those whose files have changed.
function fillCells(body, shown, fill) {
  while (body.children.length < shown.length) body.appendChild(element("div")).append(element("small"), element("div"));
  return Promise.all(shown.map(async (series, at) => {
    const [label, content] = body.children[at].children, state = String(series.files);
    label.title = series.label;
    label.replaceChildren(...(series.isCompared ? [element("span", { className: "swatch", style: `background: ${colourAt(series.colour)}` })] : []), series.label);
    if (content.shown === state) return;
    content.shown = state;
    try {
      await (series.files.length ? fill(content, series) : content.replaceChildren(hint(NOTHING_YET)));
    } catch (error) {
      content.shown = undefined;
      content.replaceChildren(hint(error.message));
    }
  }));
}

async function fillImages(content, { run, files, captions = {} }) {
  const images = files.map((file) => element("img", { src: fileUrl(run, file), alt: "The image cannot be loaded" }));
  await Promise.all(images.map((image) => image.decode().catch(() => {}))); // so that the slider does not flicker
  content.className = files.length > 1 ? "images several" : "images";
  content.replaceChildren(...images.map((image, at) => {
    const link = element("a", { href: image.src, title: `${image.naturalWidth} × ${image.naturalHeight}` });
    image.classList.toggle("small", image.naturalWidth < 200);
    link.append(image);
    if (captions[files[at]]) link.append(element("span", { className: "caption", textContent: captions[files[at]] }));
    return link;
  }));
}

async function fillTable(content, { run, files }) {
  const url = fileUrl(run, files.at(-1)), { columns, rows, row_count, column_count } = await fetchJson(fileUrl(run, files.at(-1), "/table.json"));
  const table = element("table"), scroll = element("div", { className: "scroll", tabIndex: 0 });
  table.createTHead().insertRow().append(...columns.map(([textContent]) => element("th", { textContent })));
  const body = table.createTBody();
  for (const row of rows) {
    const line = body.insertRow();
    for (const [text, isImage] of row) line.insertCell().append(isImage ? element("img", { loading: "lazy", src: fileUrl(run, `/${text}`), alt: "image" }) : text);
  }
  scroll.append(table);
  const part = (shown, total, noun) => `${shown < total ? `the first ${shown} of ` : ""}${total.toLocaleString()} ${noun}${total === 1 ? "" : "s"}`;
  const size = hint(`Showing ${part(rows.length, row_count, "row")} and ${part(columns.length, column_count, "column")}. `);
  size.append(element("a", { href: url, textContent: "Download" }));
  content.replaceChildren(scroll, size);
}

// The share of a histogram's values in each of `HISTOGRAM_ROWS` equal intervals from `low` to `high`.
function rebin({ edges, counts }, low, high) {
  const rows = Array(HISTOGRAM_ROWS).fill(0), total = counts.reduce((sum, each) => sum + each, 0);
  const place = (value) => Math.min(Math.max((value / 2 - low / 2) / (high / 2 - low / 2), 0), 1 - 1e-9) * HISTOGRAM_ROWS;
  counts.forEach((count, at) => {
    const from = place(edges[at]), to = place(edges[at + 1]);
    for (let row = Math.floor(from); row <= to; row++) rows[row] += (count / total) * (to > from ? (Math.min(to, row + 1) - Math.max(from, row)) / (to - from) : 1);
  });
  return rows.map((each) => each || null);
}

function medianOf({ edges, counts }) {
  let left = counts.reduce((sum, each) => sum + each, 0) / 2;
  const at = counts.findIndex((count) => count > 0 && (left -= count) <= 0);
  return at < 0 ? null : edges[at + 1] + ((edges[at + 1] - edges[at]) * left) / counts[at];
}

function sampleSteps(series) {
  const last = series.steps.flatMap((step, at) => (step === series.steps[at + 1] ? [] : [at])), count = Math.min(last.length, HISTOGRAM_STEPS);
  const kept = Array.from({ length: count }, (_, at) => last[Math.round((at * (last.length - 1)) / Math.max(1, count - 1))]);
  const label = [series.isCompared && series.label, count < last.length && `${count} of ${last.length.toLocaleString()} steps`].filter(Boolean).join(" · ");
  return { ...series, label, steps: kept.map((at) => series.steps[at]), files: kept.map((at) => series.files[at]) };
}

async function fillHistograms(content, series) {
  const [answer] = await Promise.all([fetchJson(consoleUrl(`/histograms.json?files=${series.files}`)), loadPlotly()]);
  const x = series.steps.filter((_, at) => answer[at]), found = answer.filter(Boolean);
  if (!found.length) throw new Error("The histograms cannot be read.");
  const filled = found.filter(({ counts }) => counts.some(Boolean)), nonFinite = found.reduce((sum, each) => sum + each.non_finite, 0);
  let low = Math.min(...filled.map(({ edges }) => edges[0])), high = Math.max(...filled.map(({ edges }) => edges.at(-1)));
  if (!(low < high)) [low, high] = filled.length ? [low - Math.abs(low) / 2 - 0.5, high + Math.abs(high) / 2 + 0.5] : [0, 1];
  const y = Array.from({ length: HISTOGRAM_ROWS }, (_, row) => low + (high / HISTOGRAM_ROWS - low / HISTOGRAM_ROWS) * (row + 0.5));
  const shares = found.map((each) => rebin(each, low, high)), colour = colourAt(series.colour);
  // Each step is shaded by its own peak, or one narrow distribution would make all others pale.
  const z = shares.map((rows) => rows.map((each) => each && each / Math.max(...rows)));
  const map = { type: "heatmap", x, y, z, transpose: true, zmin: 0, zmax: 1, text: y.map((_, row) => shares.map((rows) => `${+(100 * rows[row]).toPrecision(3)}%`)),
    colorscale: [[0, translucent(colour)], [1, colour]], showscale: false, hoverongaps: false, hovertemplate: "%{text} near %{y:.4g} at step %{x}<extra></extra>" };
  const text = getComputedStyle(content).color;
  const median = { x, y: found.map(medianOf), mode: x.length > 1 ? "lines" : "markers", line: { color: text, width: 1 }, hovertemplate: "median %{y:.4g} at step %{x}<extra></extra>" };
  const box = content.querySelector(".plot") ?? element("div", { className: "plot" });
  content.replaceChildren(box, ...(nonFinite ? [hint(`${nonFinite.toLocaleString()} values are not finite.`)] : []));
  await Plotly.react(box, [map, median], layout("", { height: 220, autosize: true, xaxis: { title: { text: "step", standoff: 4 } } }), CONFIG);
}

// Uploaded figures are drawn in a sandboxed frame, never in this page.
let plotlySource;
async function drawFigures(place, cells) {
  if (!place.ready) {
    const frame = element("iframe", { src: consoleUrl("/figure-frame"), sandbox: "allow-scripts", title: "Figures", className: "figures" });
    const loaded = new Promise((onload) => place.replaceChildren(Object.assign(frame, { onload })));
    addEventListener("message", ({ source, data }) => {
      if (source === frame.contentWindow) frame.style.height = `${Math.min(Number(data?.height), 30000)}px`;
    });
    plotlySource ??= fetch(consoleUrl("/plotly.js")).then((response) => response.text());
    place.ready = Promise.all([plotlySource, loaded]).then(([script]) => frame.contentWindow.postMessage({ script }, "*"));
  }
  const filled = await Promise.all(cells.map(async ({ url, ...cell }) => {
    try {
      return { ...cell, ...(url ? { figure: await fetchJson(url) } : { problem: NOTHING_YET }) };
    } catch (error) {
      return { ...cell, problem: error.message };
    }
  }));
  await place.ready;
  place.firstChild.contentWindow.postMessage({ cells: filled, colour: getComputedStyle(place).color }, "*");
}

function drawMediaBody({ kind, runs }, body, step) {
  if (kind === "histograms") return fillCells(body, runs.map(sampleSteps), fillHistograms);
  const shown = runs.map((series) => shownAt(series, step));
  if (kind !== "figures") return fillCells(body, shown, kind === "images" ? fillImages : fillTable);
  return drawFigures(body, shown.map(({ run, files, label, colour, isCompared }) => ({ label, colour: isCompared && colourAt(colour), url: files.length && fileUrl(run, files.at(-1), "/figure.json") })));
}

// Draws one state at a time, and then the newest, so that a dragged slider queues no requests.
async function drawMediaPanel(panel) {
  const slider = panel.querySelector("input"), step = panel.steps[slider.value];
  panel.querySelector("output").textContent = step ?? "";
  panel.isStale = true;
  if (panel.isBusy || !panel.isVisible) return;
  Object.assign(panel, { isBusy: true, isStale: false });
  try {
    await drawMediaBody(panel.media, panel.lastChild, step);
  } finally {
    panel.isBusy = false;
  }
  if (panel.isStale) await drawMediaPanel(panel);
}

const panelsInView = new IntersectionObserver((entries) => {
  for (const { target, isIntersecting } of entries) if ((target.isVisible = isIntersecting) && target.isStale) drawMediaPanel(target);
}, { rootMargin: "200px" });

// The steps that the visitor has chosen, by kind and key.
const chosenSteps = new Map(pairsParameter("steps"));

function createMediaPanel({ kind, key, runs }) {
  const panel = element("figure", { className: runs.length > 1 || kind === "tables" ? `${kind} enlarged` : kind, steps: [] });
  const caption = element("figcaption"), control = element("label"), slider = element("input", { type: "range", max: 0, ariaLabel: `Step of ${key}` });
  slider.oninput = () => {
    if (slider.value === slider.max) chosenSteps.delete(`${kind} ${key}`);
    else chosenSteps.set(`${kind} ${key}`, panel.steps[slider.value]);
    drawMediaPanel(panel);
  };
  slider.onchange = () => setListParameter("steps", chosenSteps);
  control.append("Step", slider, element("output"));
  caption.append(element("b", { textContent: key }), control);
  if (kind !== "histograms" && kind !== "tables") {
    const toggle = runs.length > 1 ? "magnified" : "enlarged", enlarge = element("button", { textContent: "Enlarge" });
    enlarge.onclick = () => (enlarge.textContent = panel.classList.toggle(toggle) ? "Shrink" : "Enlarge");
    if (kind === "images" || runs.length === 1) caption.append(enlarge);
  }
  panel.append(caption, element("div", { className: "cells" }));
  panelsInView.observe(panel);
  return panel;
}

// A slider at the last step follows a live run; elsewhere it keeps its step.
function updateMediaPanel(panel, media) {
  const slider = panel.querySelector("input"), state = JSON.stringify(media);
  if (panel.state === state) return;
  const kept = chosenSteps.has(`${media.kind} ${media.key}`) ? chosenSteps.get(`${media.kind} ${media.key}`) : Infinity;
  Object.assign(panel, { media, state, steps: [...new Set(media.runs.flatMap((each) => each.steps))].sort((a, b) => a - b) });
  slider.max = panel.steps.length - 1;
  slider.value = Math.max(0, countUpTo(panel.steps, kept) - 1);
  slider.hidden = panel.steps.length < 2;
  slider.parentElement.hidden = media.kind === "histograms" || panel.steps.every((each) => each === null);
  drawMediaPanel(panel);
}

const media = { panels: new Map(), listed: [], limit: PANELS_PER_PAGE, dueAt: 0, timer: undefined };

function showMedia() {
  const section = document.getElementById("media"), place = section.querySelector(".media");
  const words = section.querySelector("input[type=search]").value.toLowerCase().split(/\s+/);
  const matching = media.listed.filter(({ kind, key }) => words.every((word) => `${kind} ${key}`.toLowerCase().includes(word)));
  const panels = matching.slice(0, media.limit).map((each) => {
    const name = JSON.stringify([each.kind, each.key, each.runs.map(({ run }) => run)]);
    if (!media.panels.has(name)) media.panels.set(name, createMediaPanel(each));
    updateMediaPanel(media.panels.get(name), each);
    return media.panels.get(name);
  });
  // Panels are hidden and ordered by style, because a frame that is moved loses its content.
  for (const panel of media.panels.values()) {
    Object.assign(panel, { hidden: !panels.includes(panel) }).style.order = panels.indexOf(panel);
    if (!panel.isConnected) place.append(panel);
  }
  section.firstElementChild.hidden = !media.listed.length;
  section.querySelector(".pages").textContent = panels.length < media.listed.length ? `Showing ${panels.length} of ${media.listed.length.toLocaleString()}` : "";
  place.nextElementSibling.firstChild.hidden = panels.length === matching.length;
}

// The list grows with a run, so a live page spends at most a fifth of its time on it.
async function drawMedia() {
  const section = document.getElementById("media");
  if (!section) return;
  clearTimeout(media.timer);
  const began = performance.now(), problem = section.lastElementChild;
  if (began < media.dueAt) return void (media.timer = setTimeout(drawMedia, Math.min(media.dueAt - began, 1000)));
  media.dueAt = Infinity;
  try {
    const listed = await fetchJson(section.dataset.source), compare = new Intl.Collator(undefined, { numeric: true }).compare;
    for (const series of listed.flatMap((each) => each.runs)) series.isCompared = Boolean(section.dataset.compared);
    media.listed = listed.sort((a, b) => MEDIA_KINDS.indexOf(a.kind) - MEDIA_KINDS.indexOf(b.kind) || compare(a.key, b.key));
    problem.hidden = true;
    showMedia();
  } catch (error) {
    Object.assign(problem, { hidden: false, textContent: `The media could not be loaded: ${error.message}` });
  }
  media.dueAt = performance.now() + Math.min(4 * (performance.now() - began), 30000);
}

document.addEventListener("DOMContentLoaded", () => {
  const section = document.getElementById("media"), preview = document.getElementById("figure");
  if (preview) drawFigures(preview, [{ label: "", url: preview.dataset.source }]);
  if (!section) return;
  const search = section.querySelector("input[type=search]");
  search.value = new URLSearchParams(location.search).get("media") ?? "";
  search.oninput = () => {
    setParameters({ media: search.value });
    showMedia();
  };
  section.querySelector(".media + p button").onclick = () => {
    media.limit += PANELS_PER_PAGE;
    showMedia();
  };
  drawMedia();
});
