// Shared page behaviour: local times, row selection, and live refresh.
"use strict";

const MOMENT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

function localTimes(within) {
  for (const each of within.querySelectorAll("time[datetime]")) {
    const moment = new Date(each.dateTime);
    if (!Number.isNaN(moment.getTime())) {
      each.title = each.dateTime;
      each.textContent = MOMENT.format(moment);
    }
  }
}

function showSelection() {
  const button = document.getElementById("compare");
  if (!button) return;
  const count = document.querySelectorAll("#rows input[name=runs]:checked").length;
  button.disabled = count === 0;
  document.getElementById("chosen").textContent = count ? `${count} selected` : "";
}

function showOffline(offline) {
  document.getElementById("away").hidden = !offline;
}

// Each part of a page that may change has an id. Parts that have the focus, and the controls, are left alone.
async function refresh() {
  let response;
  try {
    response = await fetch(location.href);
  } catch {
    showOffline(true);
    return false;
  }
  showOffline(response.status === 503);
  if (!response.ok) return false;
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  if (fresh.body.dataset.live) document.body.dataset.live = fresh.body.dataset.live;
  const chosen = new Set([...document.querySelectorAll("#rows input[name=runs]:checked")].map((each) => each.value));
  for (const part of document.querySelectorAll("main [id], #foot")) {
    if (part.closest(".search, .controls, .plots, .plot") || part.parentElement.closest("main [id]:not(#content)")) continue;
    const replacement = fresh.getElementById(part.id);
    if (replacement && !part.contains(document.activeElement) && part.innerHTML !== replacement.innerHTML) {
      const left = part.scrollLeft;
      part.replaceWith(replacement);
      replacement.scrollLeft = left;
      localTimes(replacement);
    }
  }
  for (const each of document.querySelectorAll("#rows input[name=runs]")) each.checked = chosen.has(each.value);
  showSelection();
  document.dispatchEvent(new CustomEvent("refreshed", { detail: fresh }));
  return true;
}

// Pages poll, and only while they are visible: a stream would hold one of the browser's six connections to the host.
async function poll() {
  const { live } = document.body.dataset;
  if (!live) return refresh();
  try {
    const response = await fetch(live);
    if (response.status === 401) return location.reload();
    showOffline(!response.ok);
    if (response.ok && (await response.json()).changed) await refresh();
  } catch {
    showOffline(true);
  }
}

async function follow(intervalMs) {
  let tookMs = 0;
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, Math.max(intervalMs, Math.min(2 * tookMs, 10000))));
    if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    const began = performance.now();
    await poll();
    tookMs = performance.now() - began;
  }
}

document.addEventListener("DOMContentLoaded", () => {
  localTimes(document);
  showSelection();
  document.addEventListener("change", (event) => {
    if (event.target.name === "runs") showSelection();
  });
  document.addEventListener("keydown", (event) => {
    const filter = document.getElementById("filter");
    if (event.key === "/" && filter && !event.target.closest("input, select, textarea")) {
      event.preventDefault();
      filter.focus();
    }
  });
  const { live, every } = document.body.dataset;
  if (live || every) follow((every || 1) * 1000);
});
