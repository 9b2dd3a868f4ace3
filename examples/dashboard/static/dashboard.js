// Shows the flights that /events sends. Record contents are inserted as text, never as HTML.
"use strict";

const SAMPLE_SIZE = 1000;  // recent flights used for the airline and delay statistics
const ROWS = 8;            // rows in the table
const OWN_ROWS = 3;        // maximum rows for flights added from this page
const SECONDS = 60;        // time span of the chart
const SCALE_STEPS = [1, 1.2, 1.6, 2, 4, 6, 8, 10];  // chart scale maxima, times a power of ten
const AIRLINES = 8;
const LATE_MINUTES = 15;   // a flight with a shorter delay is on time
const SUMMARY_MS = 15000;
const HEALTH_MS = 3000;

const byId = (id) => document.getElementById(id);
const number = (value, digits = 0) =>
  value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });

const airlines = new Map([...byId("carrier").options].map((option) => [option.value, option.text]));
const nameOf = (carrier) => airlines.get(carrier) ?? carrier ?? "unknown";

let flights = [];                  // recent flights, newest last
let count = 0;                     // total flights produced to the topic
let missed = 0;                    // flights skipped because this page fell behind
const own = new Set();             // the record id of each flight added from this page
let topicHash;                     // identifies the cluster and topic of these flights
const offsets = new Map();         // {partition: the last offset received}
const countsBySecond = new Map();  // {second: flights}
let clockAhead = 0;                // how far the server's clock is ahead, in milliseconds
let isPaused = false;

// -- Connection

let source;
let lastEventId = "";  // the stream resumes after this event
let needsReconnect = false;

function connect() {
  source?.close();
  source = new EventSource("events" + (lastEventId && "?last=" + encodeURIComponent(lastEventId)));
  source.onopen = () => setStatus("connection", "good", "Live");
  source.onmessage = (event) => {
    lastEventId = event.lastEventId;
    receiveFlight(JSON.parse(event.data));
  };
  source.addEventListener("missed", (event) => {
    lastEventId = event.lastEventId;
    missed += Number(event.data);
  });
  source.addEventListener("position", (event) => {
    lastEventId = event.lastEventId;
  });
  source.onerror = () => {
    setStatus("connection", "bad", "Reconnecting");
    // The browser reconnects automatically, except after an error response such as a proxy's 502.
    needsReconnect = source.readyState === EventSource.CLOSED;
  };
}

// Discards the statistics of an earlier topic, and requests the recent flights as a new page does.
function startOver() {
  flights = [];
  count = 0;
  missed = 0;
  offsets.clear();
  countsBySecond.clear();
  lastEventId = "";
  connect();
}

// `id` is the record's "partition:offset:timestamp", and `at` is its time in milliseconds.
function receiveFlight({ topic, id, count: serverCount, at, flight }) {
  const [partition, offset] = id.split(":").map(Number);
  const isOtherTopic = offsets.size > 0 && topic !== topicHash;
  const isRecreated = offset <= offsets.get(partition);
  if (isOtherTopic || isRecreated) {
    startOver();
    return;
  }
  topicHash = topic;
  offsets.set(partition, offset);
  // A restarted server may order this flight before others that the page has already counted.
  count = Math.max(count + 1, serverCount);
  // A missing or non-numeric delay becomes NaN, which the statistics ignore.
  flights.push({ ...flight, id, delay: parseFloat(flight.dep_delay) });
  if (flights.length > 2 * SAMPLE_SIZE) flights = flights.slice(-SAMPLE_SIZE);
  const second = Math.floor(at / 1000);
  countsBySecond.set(second, (countsBySecond.get(second) ?? 0) + 1);
}

// Polls the server's readiness check. This also detects a connection that was dropped silently.
async function checkHealth() {
  let isHealthy = false;
  try {
    const response = await fetch("health/ready", { cache: "no-store", signal: AbortSignal.timeout(HEALTH_MS) });
    const ahead = Date.parse(response.headers.get("Date")) - Date.now();
    clockAhead = Math.abs(ahead) > 2000 ? ahead : 0;
    const { problems } = await response.json();
    isHealthy = response.ok;
    setStatus("health", isHealthy ? "good" : "bad", isHealthy ? "Kafka healthy" : "Kafka unhealthy");
    byId("problem").textContent = problems.join("; ");
    byId("problem").hidden = isHealthy;
    if (needsReconnect) {
      needsReconnect = false;
      connect();
    }
  } catch {
    needsReconnect = true;
    source.close();
    setStatus("connection", "bad", "Reconnecting");
    setStatus("health", "waiting", "Kafka");
  }
  setTimeout(checkHealth, isHealthy ? HEALTH_MS : 1000);
}

function setStatus(id, state, text) {
  byId(id).dataset.state = state;
  // Setting the same text again would make a screen reader repeat it.
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

// -- Rendering

const now = () => Math.floor((Date.now() + clockAhead - 500) / 1000);

// Returns the flight count for each second of the last minute, excluding the current second.
function lastMinute() {
  const end = now();
  for (const second of countsBySecond.keys()) if (second < end - SECONDS) countsBySecond.delete(second);
  return Array.from({ length: SECONDS }, (_, index) => countsBySecond.get(end - SECONDS + index) ?? 0);
}

const average = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

function figures() {
  const delays = flights.slice(-SAMPLE_SIZE).map((flight) => flight.delay).filter(Number.isFinite);
  return {
    rate: average(lastMinute().slice(-10)),
    punctual: delays.length ? (100 * delays.filter((delay) => delay < LATE_MINUTES).length) / delays.length : null,
    delay: delays.length ? average(delays) : null,
  };
}

function drawFigures() {
  const { rate, punctual, delay } = figures();
  byId("count").textContent = number(count);
  byId("rate").textContent = number(rate, 1);
  byId("punctual").textContent = punctual === null ? "–" : number(punctual) + "%";
  byId("delay").textContent = delay === null ? "–" : number(delay) + " min";
  byId("missed").hidden = !missed;
  byId("missed").textContent = `Flights skipped because this page fell behind: ${number(missed)}`;
}

const bars = Array.from({ length: SECONDS }, (_, index) => {
  const bar = document.createElementNS("http://www.w3.org/2000/svg", "rect");
  const width = 100 / SECONDS;
  bar.setAttribute("x", (index + 0.15) * width + "%");
  bar.setAttribute("width", 0.7 * width + "%");
  return bar;
});
byId("chart").append(...bars);

function drawChart() {
  const values = lastMinute();
  const peak = Math.max(...values);
  const unit = 10 ** Math.floor(Math.log10(peak || 1));
  const top = Math.max(2, unit * SCALE_STEPS.find((each) => each * unit >= peak));
  byId("top").textContent = number(top);
  byId("middle").textContent = number(top / 2);
  values.forEach((value, index) => {
    bars[index].setAttribute("height", (100 * value) / top + "%");
    bars[index].setAttribute("y", 100 - (100 * value) / top + "%");
  });
  byId("chart").setAttribute("aria-label",
    `Bar chart of flights per second: ${values.at(-1)} flights in the last second, ` +
    `${number(average(values), 1)} on average, ${peak} at most`);
}

function busiest() {
  const counts = new Map();
  for (const { carrier } of flights.slice(-SAMPLE_SIZE)) counts.set(carrier, (counts.get(carrier) ?? 0) + 1);
  return [...counts].sort((one, other) => other[1] - one[1]).slice(0, AIRLINES);
}

// Rows are created once and updated in place, so the layout is stable and a screen reader keeps its position.
function element(name, className = "", ...children) {
  const node = document.createElement(name);
  node.className = className;
  node.append(...children);
  return node;
}

function fill(node, text, className = node.className) {
  if (node.textContent !== text) node.textContent = text;
  node.className = className;
}

const airlineRows = Array.from({ length: AIRLINES }, () => {
  const row = { name: element("span", "name"), value: element("span", "value"), bar: element("span", "bar") };
  row.line = element("li", "", row.name, row.value, row.bar);
  row.line.hidden = true;
  return row;
});
byId("airlines").append(...airlineRows.map((row) => row.line));

function drawAirlines() {
  const ranking = busiest();
  fill(byId("sample"), `of the last ${number(Math.min(flights.length, SAMPLE_SIZE))}`);
  airlineRows.forEach(({ line, name, value, bar }, index) => {
    const [carrier, flown] = ranking[index] ?? ["", 0];
    line.hidden = !flown;
    fill(name, nameOf(carrier));
    fill(value, number(flown));
    bar.style.width = flown ? (100 * flown) / ranking[0][1] + "%" : 0;
  });
}

const tableRows = Array.from({ length: ROWS }, () => {
  const row = { name: element("span"), badge: element("span", "badge", "yours"), airline: element("td", "airline") };
  row.route = element("td");
  row.departure = element("td");
  const head = element("th", "", row.name, " ", row.badge);
  head.scope = "row";
  row.line = element("tr", "", head, row.airline, row.route, row.departure);
  row.line.hidden = true;
  return row;
});
byId("latest").append(...tableRows.map((row) => row.line));

function departure({ delay }) {
  if (!Number.isFinite(delay)) return ["unknown", "quiet"];
  return delay < LATE_MINUTES ? ["on time", ""] : [`${number(delay)} min late`, "late"];
}

function drawTable() {
  const mine = flights.filter((flight) => own.has(flight.id)).slice(-OWN_ROWS);
  const others = flights.slice(-ROWS - OWN_ROWS).filter((flight) => !own.has(flight.id));
  const shown = [...mine.reverse(), ...others.reverse()];
  byId("none").hidden = shown.length > 0;
  tableRows.forEach((row, index) => {
    const flight = shown[index];
    row.line.hidden = !flight;
    if (!flight) return;
    const isOwn = own.has(flight.id);
    row.line.className = isOwn ? "own" : "";
    row.badge.hidden = !isOwn;
    fill(row.name, `${flight.carrier ?? "–"} ${flight.flight ?? "–"}`);
    fill(row.airline, nameOf(flight.carrier));
    fill(row.route, `${flight.origin ?? "–"} → ${flight.dest ?? "–"}`);
    fill(row.departure, ...departure(flight));
  });
}

function draw() {
  if (isPaused) return;
  drawFigures();
  drawChart();
  drawAirlines();
  drawTable();
}

// Updates the summary for screen readers. It runs periodically, because announcing every change would be too much.
function summarize() {
  if (isPaused || !flights.length) return;
  const { rate, punctual } = figures();
  byId("summary").textContent =
    `${number(count)} flights so far, ${number(rate, 1)} per second, ` +
    `${punctual === null ? "" : number(punctual) + "% on time, "}most by ${nameOf(busiest()[0][0])}`;
}

byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  byId("pause").textContent = isPaused ? "Resume" : "Pause";
  byId("pause").classList.toggle("is-on", isPaused);
  draw();
});

// -- Form

const form = byId("form");

// Shows each error below its field, and focuses the first invalid field.
function showErrors(errors) {
  for (const field of form.querySelectorAll("input, select")) {
    byId(field.id + "-error")?.remove();
    field.removeAttribute("aria-invalid");
    field.removeAttribute("aria-describedby");
    if (errors[field.name]) {
      const hint = element("p", "error", errors[field.name]);
      hint.id = field.id + "-error";
      field.after(hint);
      field.setAttribute("aria-invalid", "true");
      field.setAttribute("aria-describedby", hint.id);
    }
  }
  form.querySelector("[aria-invalid]")?.focus();
}

async function add(flight) {
  const response = await fetch("flights", {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(flight),
  });
  if (response.status === 503) {
    const seconds = Number(response.headers.get("Retry-After")) || 1;
    return `Kafka is unavailable. Try again in ${seconds === 1 ? "a second" : seconds + " seconds"}.`;
  }
  const body = response.status === 200 || response.status === 400 ? await response.json() : {};
  showErrors(body.errors ?? {});
  if (body.errors) return "Flight not added. Correct the errors above.";
  if (!response.ok) return `The server could not add the flight: ${response.status} ${response.statusText}`;
  own.add(body.id);
  const where = isPaused ? "Resume to see it." : "It is at the top of the latest flights.";
  return `${flight.carrier} ${flight.flight} added. ${where}`;
}

// The first click's request may finish before the second click of a double click.
form.querySelector("button").addEventListener("click", (event) => {
  if (event.detail > 1) event.preventDefault();
});

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const button = form.querySelector("button");
  if (button.getAttribute("aria-disabled")) return;
  button.setAttribute("aria-disabled", "true");
  byId("outcome").textContent = "Adding …";
  try {
    byId("outcome").textContent = await add(Object.fromEntries(new FormData(form)));
  } catch {
    byId("outcome").textContent = "The server is unreachable. Try again after the page reconnects.";
  }
  button.removeAttribute("aria-disabled");
  draw();
});

connect();
checkHealth();
setInterval(draw, 1000);
setInterval(summarize, SUMMARY_MS);
