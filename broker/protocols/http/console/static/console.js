// Every page works without this script. It adds live updates, dialogs, errors next to their form,
// searches that continue by themselves, tables that fit a phone, copy buttons and the theme switch.
"use strict";

const REFRESH_S = 5;
const TIMEOUT_MS = 70_000;
const MATCHES_PER_CLICK = 20;
const THEME_KEY = "magnetar-theme";

/** Fetches a page. Returns null if the server names another address, and goes there. */
async function fetchPage(address, options = {}) {
  const response = await fetch(address, {
    ...options,
    headers: { "X-Requested-With": "fetch" },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const next = response.headers.get("X-Location");
  if (next) {
    location.assign(next);
    return null;
  }
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const problem = page.querySelector("[role=alert]:not([hidden])")?.textContent;
  if (!response.ok) throw new Error(problem || `The server responded with ${response.status}.`);
  labelCells(page);
  return page;
}

/** Gives each cell its column's heading, with which a phone shows a row as a block. */
function labelCells(page) {
  for (const table of page.querySelectorAll("table:has(thead):not(:has([rowspan]))")) {
    const heads = [...table.tHead.rows[0].cells];
    table.classList.toggle("blocks", heads.length > 2);
    for (const cell of table.querySelectorAll("td:not([colspan], .actions)")) {
      cell.dataset.label = heads[cell.cellIndex]?.firstChild?.textContent.trim() ?? "";
    }
  }
}

function textOf(error) {
  return error.name === "Error" ? error.message : "The broker does not respond.";
}

function showProblem(parent, text) {
  const banner = document.createElement("p");
  banner.className = "banner bad problem";
  banner.setAttribute("role", "alert");
  banner.textContent = text;
  parent.append(banner);
}

// --- live updates

function isInUse(region) {
  const selection = getSelection();
  return (
    region.matches(":has(:focus-visible, .problem, [aria-busy=true])") ||
    [...region.querySelectorAll("input")].some((one) => one.value !== one.defaultValue) ||
    (!selection.isCollapsed && selection.containsNode(region, true))
  );
}

function replaceRegion(region, fresh) {
  if (!fresh || isInUse(region) || region.isEqualNode(fresh)) return;
  const scrolled = region.querySelector(".scroll")?.scrollLeft;
  region.replaceWith(fresh);
  if (scrolled) fresh.querySelector(".scroll")?.scrollTo(scrolled, 0);
}

async function refreshForever() {
  const regions = () => [...document.querySelectorAll("[data-live]")];
  const offline = document.getElementById("offline");
  while (regions().length) {
    const pauseS = Math.min(...regions().map((region) => region.dataset.live || REFRESH_S));
    await new Promise((resolve) => setTimeout(resolve, pauseS * 1000));
    if (document.hidden || document.querySelector("dialog[open]")) continue;
    try {
      const page = await fetchPage(location.href);
      if (!page) return;
      for (const region of regions()) replaceRegion(region, page.getElementById(region.id));
      offline.hidden = true;
    } catch (error) {
      offline.textContent = `This page is out of date, and tries again by itself. ${textOf(error)}`;
      offline.hidden = false;
    }
  }
}

// --- forms

async function submit(event) {
  const form = event.target;
  if (form.getAttribute("method") !== "post") return;
  event.preventDefault();
  if (form.ariaBusy === "true") return;
  for (const problem of document.querySelectorAll(".problem")) problem.remove();
  form.ariaBusy = "true";
  try {
    const body = new URLSearchParams(new FormData(form));
    const page = await fetchPage(form.getAttribute("action"), { method: "POST", body });
    if (!page) return;
    const dialog = document.querySelector("dialog");
    dialog.replaceChildren(page.getElementById("question"));
    dialog.showModal();
  } catch (error) {
    const unknown = error.name === "Error" ? "" : " Whether the change was made is unknown.";
    showProblem(form.querySelector(".save") ?? form, textOf(error) + unknown);
  }
  form.ariaBusy = "false";
}

// --- search

let isSearching = false;

/** Follows the link to the next page of a search, until there are enough new matches. */
async function continueSearch(wanted) {
  const matches = document.getElementById("matches");
  const nextLink = () => document.querySelector("#progress [rel=next]");
  const hadFocus = document.activeElement === nextLink();
  const label = (text) => {
    nextLink()?.replaceChildren(text);
    if (hadFocus) nextLink()?.focus({ preventScroll: true });
  };
  isSearching = true;
  document.querySelector("#warnings .problem")?.remove();
  try {
    while (isSearching && nextLink() && matches.children.length < wanted) {
      label("Stop");
      const asked = nextLink();
      const page = await fetchPage(asked.href);
      if (!page || asked !== nextLink()) return; // a later click has fetched this page too
      matches.append(...page.getElementById("matches").children);
      document.getElementById("warnings").append(...page.getElementById("warnings").children);
      document.getElementById("progress").replaceWith(page.getElementById("progress"));
    }
  } catch (error) {
    showProblem(document.getElementById("warnings"), textOf(error));
  }
  isSearching = false;
  label("Continue");
}

// --- copying

async function copy(element) {
  getSelection().selectAllChildren(element);
  let isCopied = true;
  try {
    await navigator.clipboard.writeText(`${element.textContent}\n`);
  } catch {
    // Browsers offer the clipboard's API only with HTTPS and on localhost.
    isCopied = document.execCommand("copy");
  }
  document.getElementById("copied").textContent = isCopied ? "Copied." : "Press Ctrl-C to copy.";
}

// --- theme

function isDark() {
  const chosen = document.documentElement.dataset.theme;
  return chosen ? chosen === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
}

function showThemeSwitch() {
  const button = document.querySelector("[data-theme-switch]");
  button.textContent = isDark() ? "Light theme" : "Dark theme";
  button.hidden = false;
}

// --- start

function click(event) {
  if (event.target.closest("[data-theme-switch]")) {
    document.documentElement.dataset.theme = isDark() ? "light" : "dark";
    localStorage.setItem(THEME_KEY, document.documentElement.dataset.theme);
    showThemeSwitch();
  } else if (event.target.matches("[data-copy]")) {
    copy(document.getElementById(event.target.dataset.copy));
  } else if (event.target.closest("dialog [data-dismiss]")) {
    event.preventDefault();
    event.target.closest("dialog").close();
  } else if (event.target.closest("#progress [rel=next]") && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    if (isSearching) isSearching = false;
    else continueSearch(document.getElementById("matches").children.length + MATCHES_PER_CLICK);
  }
}

document.addEventListener("submit", submit);
document.addEventListener("click", click);
document.addEventListener("DOMContentLoaded", () => {
  showThemeSwitch();
  labelCells(document);
  for (const button of document.querySelectorAll("[data-copy]")) button.hidden = false;
  refreshForever();
  if (document.getElementById("matches")) continueSearch(MATCHES_PER_CLICK);
});
// A page that the back button restores may have a form that was being sent.
addEventListener("pageshow", (event) => event.persisted && location.reload());
// This runs before the first paint, so the other theme does not flash.
if (localStorage.getItem(THEME_KEY)) {
  document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY);
}
