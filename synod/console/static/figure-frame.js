// Draws uploaded Plotly figures inside a sandbox. Its policy blocks every request; this script says what that leaves out.
"use strict";

const REMOTE_TRACES = /geo|map(box)?$|^choropleth/; // they load tiles or outlines
const isRemote = (trace) => REMOTE_TRACES.test(trace.type) && !["heatmap", "treemap"].includes(trace.type);
const create = (tag, properties) => Object.assign(document.createElement(tag), properties);

function withoutRemoteParts({ data, layout, frames }) {
  const { template = {}, images = [], geo, map, mapbox, width, height, ...rest } = layout;
  const inline = Array.isArray(images) ? images.filter((each) => String(each?.source).startsWith("data:")) : [];
  const hasMap = data.some(isRemote);
  const omitted = [hasMap && "maps", inline.length < images.length && "linked images"].filter(Boolean);
  const figure = { data: data.filter((each) => !isRemote(each)), frames: hasMap ? [] : frames };
  figure.layout = { ...rest, template, images: inline, height: Math.min(Number(height) || 380, 1200), margin: { l: 56, r: 24, t: 48, b: 48, ...rest.margin } };
  return { figure, note: omitted.length ? `Not shown, because they come from other sites: ${omitted.join(" and ")}.` : "" };
}

async function draw(cell, { label, colour, figure: given, problem }) {
  const [caption, note, box] = cell.children;
  caption.replaceChildren(...(colour ? [create("span", { textContent: "● ", style: `color: ${colour}` })] : []), label);
  const state = JSON.stringify(given ?? problem);
  if (cell.drawn === state) return;
  cell.drawn = state;
  Plotly.purge(box);
  try {
    if (!given) throw new Error(problem);
    const { figure, note: text } = withoutRemoteParts(given);
    note.textContent = text;
    box.style.height = `${figure.layout.height}px`;
    await Plotly.newPlot(box, { ...figure, config: { displayModeBar: false, responsive: true, showTips: false } });
  } catch (error) {
    note.textContent = error?.message ?? "The figure cannot be drawn.";
    box.style.height = "0";
  }
}

// Plotly makes links of markup in any text, also in hover labels.
new MutationObserver(() => {
  for (const link of document.querySelectorAll("a")) {
    for (const { name } of [...link.attributes]) if (/href|^on|^target/.test(name)) link.removeAttribute(name);
  }
}).observe(document.body, { childList: true, subtree: true });

document.body.style = "margin: 0; display: grid; grid-template-columns: repeat(auto-fit, minmax(min(24rem, 100%), 1fr)); gap: .6rem; font: 13px system-ui, sans-serif; overflow: hidden";

let drawing = Promise.resolve();
addEventListener("message", ({ source, data: { script, cells, colour } }) => {
  if (source !== parent) return;
  if (script) return (0, eval)(script);
  document.body.style.color = colour;
  const places = document.getElementsByTagName("section");
  while (places.length < cells.length) {
    document.body.appendChild(create("section", { style: "min-width: 0" })).append(create("div"), create("div"), create("div"));
  }
  drawing = drawing.then(async () => {
    for (const [at, cell] of cells.entries()) await draw(places[at], cell);
  });
});

new ResizeObserver(() => parent.postMessage({ height: document.body.offsetHeight }, "*")).observe(document.body);
