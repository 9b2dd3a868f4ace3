// Shows the flights that /events sends. What records contain gets into the page as text alone, never as HTML.
"use strict";

const KEPT = 1000;      // flights, of which the page tells airlines and delays
const ROWS = 8;         // of the table
const OWN_ROWS = 3;     // of these at most for flights that were added here
const SECONDS = 60;     // of the chart
const TOPS = [1, 1.2, 1.6, 2, 4, 6, 8, 10];  // of its scale, times 1, 10, 100, ...
const AIRLINES = 8;
const LATE = 15;        // minutes; a flight that leaves earlier is on time
const SUMMARY_MS = 15000;
const HEALTH_MS = 3000;

const byId = (id) => document.getElementById(id);
const number = (value, digits = 0) =>
  value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });

const airlines = new Map([...byId("carrier").options].map((option) => [option.value, option.text]));
const nameOf = (carrier) => airlines.get(carrier) ?? carrier ?? "unknown";

let flights = [];             // the latest ones, the newest last
let count = 0;                // how many the topic has had
let missed = 0;               // how many this page wasn't sent
const own = new Set();        // places in the topic of flights that were added here
const offsets = new Map();    // {partition: the last offset received}
const came = new Map();       // {second: flights}
let clockAhead = 0;           // of the server's clock, in milliseconds
let isPaused = false;

// -- The connection

let source;
let mark = "";                // where to go on: the id of the last event
let isCut = false;

function connect() {
  source?.close();
  source = new EventSource("events" + (mark && "?last=" + encodeURIComponent(mark)));
  source.onopen = () => tell("connection", "good", "Live");
  source.onmessage = (event) => {
    mark = event.lastEventId;
    take(JSON.parse(event.data));
  };
  source.addEventListener("missed", (event) => {
    mark = event.lastEventId;
    missed += Number(event.data);
  });
  source.addEventListener("position", (event) => {
    mark = event.lastEventId;
  });
  source.onerror = () => {
    tell("connection", "bad", "Reconnecting");
    // A browser tries again by itself, but not after an answer such as a proxy's 502.
    isCut = source.readyState === EventSource.CLOSED;
  };
}

function take({ place, count: counted, at, flight }) {
  const [partition, offset] = place.split(":").map(Number);
  if (offset <= offsets.get(partition)) {
    // The topic was recreated.
    offsets.clear();
    count = 0;
  }
  offsets.set(partition, offset);
  // A restarted server may order this flight before others that the page has already counted.
  count = Math.max(count + 1, counted);
  // (What isn't there, or is no number, has no delay.)
  flights.push({ ...flight, place, delay: parseFloat(flight.dep_delay) });
  if (flights.length > 2 * KEPT) flights = flights.slice(-KEPT);
  const second = Math.floor(at / 1000);
  came.set(second, (came.get(second) ?? 0) + 1);
}

// Asks how the server and its Kafka are. A connection that was cut without a word shows here, too.
async function checkHealth() {
  let isWell = false;
  try {
    const answer = await fetch("health/ready", { cache: "no-store", signal: AbortSignal.timeout(HEALTH_MS) });
    const ahead = Date.parse(answer.headers.get("Date")) - Date.now();
    clockAhead = Math.abs(ahead) > 2000 ? ahead : 0;
    const { problems } = await answer.json();
    isWell = answer.ok;
    tell("health", isWell ? "good" : "bad", isWell ? "Kafka healthy" : "Kafka unhealthy");
    byId("problem").textContent = problems.join("; ");
    byId("problem").hidden = isWell;
    if (isCut) {
      isCut = false;
      connect();
    }
  } catch {
    isCut = true;
    source.close();
    tell("connection", "bad", "Reconnecting");
    tell("health", "waiting", "Kafka");
  }
  setTimeout(checkHealth, isWell ? HEALTH_MS : 1000);
}

function tell(id, state, text) {
  byId(id).dataset.state = state;
  // (Said again it would be read out again.)
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

// -- What is shown

const now = () => Math.floor((Date.now() + clockAhead - 500) / 1000);

// Flights in each second of the last minute; the one that isn't over doesn't count.
function lastMinute() {
  const end = now();
  for (const second of came.keys()) if (second < end - SECONDS) came.delete(second);
  return Array.from({ length: SECONDS }, (_, index) => came.get(end - SECONDS + index) ?? 0);
}

const average = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

function figures() {
  const delays = flights.slice(-KEPT).map((flight) => flight.delay).filter(Number.isFinite);
  return {
    rate: average(lastMinute().slice(-10)),
    punctual: delays.length ? (100 * delays.filter((delay) => delay < LATE).length) / delays.length : null,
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
  const top = Math.max(2, unit * TOPS.find((each) => each * unit >= peak));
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
  for (const { carrier } of flights.slice(-KEPT)) counts.set(carrier, (counts.get(carrier) ?? 0) + 1);
  return [...counts].sort((one, other) => other[1] - one[1]).slice(0, AIRLINES);
}

// Rows are made once and filled anew: nothing moves, and a screen reader keeps its place.
function element(name, className = "", ...children) {
  const made = document.createElement(name);
  made.className = className;
  made.append(...children);
  return made;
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
  fill(byId("sample"), `of the last ${number(Math.min(flights.length, KEPT))}`);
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
  return delay < LATE ? ["on time", ""] : [`${number(delay)} min late`, "late"];
}

function drawTable() {
  const mine = flights.filter((flight) => own.has(flight.place)).slice(-OWN_ROWS);
  const others = flights.slice(-ROWS - OWN_ROWS).filter((flight) => !own.has(flight.place));
  const shown = [...mine.reverse(), ...others.reverse()];
  byId("none").hidden = shown.length > 0;
  tableRows.forEach((row, index) => {
    const flight = shown[index];
    row.line.hidden = !flight;
    if (!flight) return;
    const isOwn = own.has(flight.place);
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

// For who can't see the page: now and then, since each change would be far too much.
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

// -- The form

const form = byId("form");

// Errors are said below their fields, and the first of these gets the focus.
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
  const answer = await fetch("flights", {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(flight),
  });
  if (answer.status === 503) {
    const seconds = Number(answer.headers.get("Retry-After")) || 1;
    return `Kafka is unavailable. Try again in ${seconds === 1 ? "a second" : seconds + " seconds"}.`;
  }
  const told = answer.status === 200 || answer.status === 400 ? await answer.json() : {};
  showErrors(told.errors ?? {});
  if (told.errors) return "Flight not added. Correct the errors above.";
  if (!answer.ok) return `The server could not add the flight: ${answer.status} ${answer.statusText}`;
  own.add(told.place);
  const where = isPaused ? "Resume to see it." : "It is at the top of the latest flights.";
  return `${flight.carrier} ${flight.flight} added. ${where}`;
}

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
