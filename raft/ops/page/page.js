"use strict";
// Renders the node's event stream. The node diagnoses the cluster; this script only decides whether
// the data is stale. Untrusted text enters the page only through textContent and setAttribute.
(() => {
  const OLD_SECONDS = 4; // A state message arrives every second.
  const CHART_SECONDS = 300;
  const SPOKEN_SECONDS = 10; // The minimum time between screen reader announcements.
  const FEW_EVENTS = 6;
  const SVG = "http://www.w3.org/2000/svg";
  const NBSP = "\u00a0";

  let state = null; // the latest state message
  let samples = []; // one per second, oldest first
  let since = 0; // when the node began recording
  const events = new Map(); // number -> event
  let skew = 0; // the node's clock minus the browser's, in seconds
  let heard = 0; // when the last message came, by performance.now()
  let cursor = null; // the time under the pointer, or null
  let allEvents = false;
  const calm = matchMedia("(prefers-reduced-motion: reduce)");

  const $ = (id) => document.getElementById(id);
  const now = () => Date.now() / 1000 + skew;
  const age = () => (performance.now() - heard) / 1000;
  const isOld = () => state !== null && age() > OLD_SECONDS;
  const known = () => (isOld() ? now() - age() : now()); // the time up to which the data is valid

  // Elements.

  function made(tag, attributes = {}, ...children) {
    const isDrawn = ["svg", "path", "rect", "line", "text", "title", "circle", "defs", "pattern", "g"].includes(tag);
    const element = isDrawn ? document.createElementNS(SVG, tag) : document.createElement(tag);
    for (const [name, value] of Object.entries(attributes)) {
      if (value !== null && value !== undefined && value !== false) element.setAttribute(name, value);
    }
    element.append(...children.filter((child) => child !== null && child !== undefined));
    return element;
  }

  // Only changed content is touched, so that the selection and the focus are preserved.
  function say(element, text) {
    if (element.textContent !== String(text)) element.textContent = text;
  }

  function mark(element, name, value) {
    if (value === null) element.removeAttribute(name);
    else if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
  }

  function replaceIfNew(parent, key, make) {
    const text = JSON.stringify(key);
    if (parent.drawnFrom === text) return;
    parent.drawnFrom = text;
    parent.replaceChildren(...make());
  }

  // Keeps one element for each item. It is created once, and updated on every call.
  function drawEach(parent, items, keyOf, make, fill) {
    const old = new Map([...parent.children].map((element) => [element.dataset.key, element]));
    const wanted = items.map((item) => {
      const element = old.get(keyOf(item)) || make(item);
      element.dataset.key = keyOf(item);
      fill(element, item);
      return element;
    });
    if (wanted.length !== parent.children.length || wanted.some((element, at) => parent.children[at] !== element))
      parent.replaceChildren(...wanted);
  }

  const SIGNS = {
    well: ["M16 2a14 14 0 1 0 0 28 14 14 0 0 0 0-28z", "M9.5 16.5l4.5 4.5 8.5-9.5"],
    warning: ["M16 2.5 31 29H1z", "M16 12v8M16 23.6v1.8"],
    critical: ["M10 2h12l8 8v12l-8 8H10l-8-8V10z", "M11 11l10 10M21 11 11 21"],
    unknown: ["M16 2a14 14 0 1 0 0 28 14 14 0 0 0 0-28z", "M12 12.5a4 4 0 1 1 5.5 3.7c-1 .5-1.5 1-1.5 2.3M16 22v1.8"],
    note: ["M16 11a5 5 0 1 0 0 10 5 5 0 0 0 0-10z", ""],
  };

  function signParts(level) {
    const [body, symbol] = SIGNS[level] || SIGNS.unknown;
    return [
      made("path", { d: body, fill: "currentColor" }),
      made("path", {
        d: symbol,
        fill: "none",
        stroke: "var(--sheet)",
        "stroke-width": 3,
        "stroke-linecap": "round",
        "stroke-linejoin": "round",
      }),
    ];
  }

  const sign = (level) =>
    made("svg", { viewBox: "0 0 32 32", class: `is-${level}`, "aria-hidden": "true" }, ...signParts(level));

  // Formatting of numbers with their units.

  const plain = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
  const digits = (value) => (value >= 100 || value === 0 ? value.toFixed(0) : value.toPrecision(2));

  function count(value) {
    return value === null || value === undefined ? "–" : plain.format(value);
  }

  function bytes(value) {
    if (value === null || value === undefined) return "–";
    const units = ["B", "kB", "MB", "GB", "TB"];
    let at = 0;
    while (value >= 1000 && at < units.length - 1) {
      value /= 1000;
      at += 1;
    }
    return (at ? digits(value) : plain.format(value)) + NBSP + units[at];
  }

  function short(seconds) {
    if (seconds === null || seconds === undefined) return "–";
    if (seconds < 0.9995) return digits(seconds * 1000) + NBSP + "ms";
    return (seconds < 9.95 ? seconds.toFixed(1) : seconds.toFixed(0)) + NBSP + "s";
  }

  function long(seconds) {
    if (seconds === null || seconds === undefined) return "–";
    const whole = Math.max(0, Math.floor(seconds));
    if (whole < 60) return whole + NBSP + "s";
    if (whole < 3600) return Math.floor(whole / 60) + NBSP + "min";
    if (whole < 86400)
      return (
        Math.floor(whole / 3600) +
        NBSP +
        "h" +
        (whole % 3600 >= 60 ? " " + Math.floor((whole % 3600) / 60) + NBSP + "min" : "")
      );
    return (
      Math.floor(whole / 86400) +
      NBSP +
      "d" +
      (whole % 86400 >= 3600 ? " " + Math.floor((whole % 86400) / 3600) + NBSP + "h" : "")
    );
  }

  const clock = (at) => new Date(at * 1000).toLocaleTimeString("en-GB");
  const dated = (at) => new Date(at * 1000).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });
  const several = (number, one, many = one + "s") => `${count(number)}${NBSP}${number === 1 ? one : many}`;

  // A time element that is updated on every redraw; `how` is "ago" or "for".
  function time(at, how) {
    const element = made("time", {
      datetime: new Date(at * 1000).toISOString(),
      title: dated(at),
      "data-at": at,
      "data-how": how,
    });
    updateTime(element);
    return element;
  }

  function updateTime(element) {
    const at = Number(element.dataset.at);
    if (element.dataset.how === "for") say(element, known() - at < 1 ? "a moment" : long(known() - at));
    else say(element, now() - at < 1 ? "just now" : `${long(now() - at)} ago`);
  }

  // The verdict, the problems and their remedies.

  // Quotes a string as one shell word.
  const quoted = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'"'"'`)}'`);

  function verdict() {
    if (isOld()) {
      // If this node was partitioned, the members that it could not reach are the ones to ask.
      const others = state.members.filter((member) => member.id !== state.id && member.client_address);
      const other = others.find((member) => !isGone(member)) ?? others[0];
      return {
        level: "unknown",
        title: `No connection to ${state.id}`,
        summary: `The cluster's current state is unknown. The data below is from ${clock(known())}. This page keeps trying to reconnect.`,
        problems: [
          {
            kind: "old",
            node: state.id,
            isFirst: true,
            remedy: [
              other
                ? {
                    say: "Ask another node:",
                    run: `raft status --endpoint ${quoted(other.client_address)}`,
                  }
                : null,
              {
                say: `Check whether the process of ${state.id} is running, and whether you can reach its host.`,
              },
            ].filter(Boolean),
          },
        ],
      };
    }
    const [worst, ...others] = state.problems;
    if (!worst) return { level: "well", title: "Healthy", summary: `${state.verdict} ${state.summary}`, problems: [] };
    const { level, title, effect } = worst;
    const summary = title.startsWith("Writes") ? effect : `${state.verdict} ${effect}`;
    return { level, title, summary, problems: [{ ...worst, isFirst: true }, ...others] };
  }

  function drawVerdict() {
    const shown = verdict();
    mark(document.body, "data-level", shown.level);
    document.body.classList.toggle("is-old", isOld());
    replaceIfNew($("sign"), shown.level, () => signParts(shown.level));
    say($("verdict"), shown.title);
    say($("summary"), shown.summary);
    drawQuorum();
    $("problems").hidden = !shown.problems.length;
    drawEach(
      $("problems"),
      shown.problems,
      (each) => `${each.isFirst ? "first " : ""}${each.kind} ${each.node}`,
      problem,
      fillProblem,
    );
    document.title = `${{ well: "✓", warning: "▲", critical: "✕", unknown: "?" }[shown.level]} ${state.cluster}: ${shown.title}`;
    announce(shown.title);
  }

  // Draws one block per voter, solid if it is up and hatched if not. The line marks the quorum.
  function drawQuorum() {
    const { voters, voters_up: up, voters_needed: needed } = state;
    const step = voters > 3 ? 18 : 24;
    $("quorum").hidden = !voters || !isMember() || isOld();
    replaceIfNew($("blocks"), [voters, up, needed], () => {
      const parts = [hatch("hatch-blocks")];
      for (let at = 0; at < voters; at += 1) {
        parts.push(
          made("rect", {
            class: at < up ? "up" : "down",
            x: 1 + at * step,
            y: 4,
            width: step - 8,
            height: 12,
            rx: 2,
          }),
        );
      }
      parts.push(made("path", { class: "needed", d: `M${needed * step - 3} 0v20` }));
      return parts;
    });
    mark($("blocks"), "viewBox", `0 0 ${voters * step} 20`);
    mark($("blocks"), "width", voters * step);
    say($("quorum-text"), `${count(up)} of ${several(voters, "voter")} up, ${count(needed)} needed`);
  }

  const hatch = (id) =>
    made(
      "defs",
      {},
      made(
        "pattern",
        { id, width: 5, height: 5, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" },
        made("line", { class: "hatch", y2: 5 }),
      ),
    );

  // The first problem's title and effect are shown as the verdict. The other problems are
  // collapsed.
  function problem({ isFirst }) {
    const remedy = made("ol", { class: "remedy" });
    if (isFirst) return made("li", { class: "problem" }, made("h3", {}, "What to do"), remedy);
    return made("li", { class: "problem" }, made("details", {}, made("summary"), made("p"), remedy));
  }

  function fillProblem(element, { isFirst, title, effect, remedy }) {
    if (!isFirst) {
      say(element.querySelector("summary"), title);
      say(element.querySelector("p"), effect);
    }
    replaceIfNew(element.querySelector("ol"), remedy, () =>
      remedy.map((step) => made("li", {}, step.say, step.run ? made("code", {}, step.run) : null)),
    );
  }

  // Announces a changed verdict to screen readers, at a limited rate.
  let spokenAt = -Infinity;
  let spoken = "";
  let waiting = null;

  function announce(title) {
    if (title === spoken) {
      clearTimeout(waiting);
      waiting = null;
      return;
    }
    if (waiting !== null) return;
    const wait = Math.max(1500, spokenAt + SPOKEN_SECONDS * 1000 - performance.now());
    waiting = setTimeout(() => {
      waiting = null;
      spoken = $("verdict").textContent;
      spokenAt = performance.now();
      say($("spoken"), `${state.cluster}: ${spoken}`);
    }, wait);
  }

  function drawLink() {
    const live = state !== null && !isOld();
    mark($("link"), "data-live", live ? "yes" : "no");
    say($("link-text"), live ? "Live" : state ? `No update for ${long(age())}` : "Connecting");
    mark($("link"), "title", state ? `Last update ${dated(now() - age())}` : null);
  }

  // The summary tiles.

  function drawFacts() {
    const { leader, members, load } = state;
    const inCluster = isMember();
    say($("fact-leader"), leader || (inCluster ? "None" : "Not known"));
    mark($("fact-leader"), "title", leader || null);
    $("fact-leader").classList.toggle("is-critical", !leader && inCluster);
    const lasts = inCluster && state.leader_since;
    replaceIfNew($("fact-leader-more"), [leader, inCluster, state.leader_since, state.term], () => [
      ...(lasts ? [state.leader_since > since ? "for " : "for at least ", time(state.leader_since, "for"), ", "] : []),
      inCluster ? `term ${count(state.term)}` : "this node receives no updates",
    ]);

    const behind = members.filter((member) => isBehind(member));
    const worst = behind.reduce(
      (most, member) => (most && most.behind_entries >= member.behind_entries ? most : member),
      null,
    );
    const isOpen = members.some((each) => each.id !== leader && !isGone(each) && each.behind_entries === null);
    say(
      $("fact-behind"),
      !leader || (isOpen && !worst) ? "Not known" : !worst ? "Nobody" : behind.length > 1 ? several(behind.length, "node") : worst.id,
    );
    say(
      $("fact-behind-more"),
      !leader
        ? "no leader to compare with"
        : worst
          ? `${behind.length > 1 ? "at most " : ""}${several(worst.behind_entries, "entry", "entries")}`
          : isOpen
            ? "not yet reported by the leader"
            : `${count(state.voters_up)} of ${several(state.voters, "voter")} up to date`,
    );

    const end = known();
    const from = Math.max(since, end - 3600);
    const span = end - from;
    say($("fact-hour-name"), span > 3540 ? "Last hour" : `Last ${long(span)}`);
    const recent = [...events.values()].filter((event) => (event.until ?? end) > from);
    const gaps = recent.filter((event) => event.kind === "leaderless");
    const lost = gaps.reduce((sum, event) => sum + (event.until ?? end) - Math.max(from, event.at), 0);
    const changes = recent.filter((event) => event.kind === "leads" && event.at > from).length;
    say($("fact-hour"), changes ? several(changes, "election") : "No election");
    say(
      $("fact-hour-more"),
      gaps.length ? `${lost < 60 ? short(lost) : long(lost)} without a leader` : leader ? "always a leader" : "",
    );

    say($("fact-load"), load.writes_per_second === null ? "Not known" : `${count(load.writes_per_second)} writes/s`);
    say(
      $("fact-load-more"),
      load.writes_per_second === null
        ? "only a leader measures this"
        : load.write_p50_seconds === null
          ? (load.uncommitted_bytes ? "no write was acknowledged" : "no writes are pending")
          : `p50 ${short(load.write_p50_seconds)}, p99 ${short(load.write_p99_seconds)}`,
    );
  }

  // The table of nodes.

  const STATES = {
    leader: "Leader",
    follower: "Follower",
    learner: "Learner",
    joining: "Joining",
    candidate: "Candidate",
    unreachable: "Unreachable",
    "set-aside": "Diverged",
    unknown: "Not known",
  };
  const isGone = (member) => ["unreachable", "set-aside"].includes(member.state);
  const isMember = () => !["removed", "set-aside", "stopped", "waiting"].includes(state.role);
  const isBehind = (member) => !isGone(member) && member.behind_entries > 0 && member.behind_seconds >= 1;

  function stateSign(name) {
    const parts = {
      leader: [made("rect", { class: "leads", width: 18, height: 12, rx: 2 })],
      unreachable: [made("rect", { class: "away", x: 0.5, y: 0.5, width: 17, height: 11 })],
      "set-aside": [made("rect", { class: "away", x: 0.5, y: 0.5, width: 17, height: 11 })],
    }[name] || [made("rect", { class: "follows", y: 5, width: 18, height: 2 })];
    return made("svg", { viewBox: "0 0 18 12", "aria-hidden": "true" }, ...parts);
  }

  function drawMembers() {
    drawEach(
      $("members"),
      state.members,
      (member) => member.id,
      (member) => memberRow(member.id),
      fillRow,
    );
    drawPriorities();
  }

  function drawPriorities() {
    const told = state.members.filter((member) => Number.isInteger(member.priority));
    const each = told.map((member) => `${member.id} ${member.priority}`).join(", ");
    $("priorities").hidden = new Set(told.map((member) => member.priority)).size < 2;
    say($("priorities"), `Priorities: ${each}. ${state.own.preference ?? ""}`.trim());
  }

  function memberRow(id) {
    const name = made("th", { scope: "row", title: id }, id);
    if (id === state.id) name.append(made("span", { class: "here" }, " (this page)"));
    const cell = (kind) => made("td", { class: kind });
    return made(
      "tr",
      {},
      name,
      cell(""),
      cell("number"),
      cell("wide trend"),
      cell("number wide"),
      cell("number wide wider"),
      cell("number wide wider"),
      cell("number wide"),
    );
  }

  function fillRow(row, member) {
    const [, role, behind, trend, sync, log, snapshot, uptime] = row.children;
    const gone = isGone(member);
    const level = (state.problems.find((each) => each.node === member.id) || {}).level || (gone ? "critical" : null);
    mark(row, "data-level", level);
    const words = STATES[member.state] || member.state;
    replaceIfNew(role, [member.state, words, member.state_since], () => [
      made(
        "span",
        { class: `state ${member.state}` },
        stateSign(member.state),
        made("span", {}, words, ...(gone && member.state_since ? [" for ", time(member.state_since, "for")] : [])),
      ),
    ]);
    const late = isBehind(member);
    say(
      behind,
      member.state === "leader"
        ? "–"
        : gone
          ? "–"
          : !state.leader || member.behind_entries === null
            ? "not known"
            : late
              ? `${count(member.behind_entries)} entries, ${short(member.behind_seconds)}`
              : "up to date",
    );
    behind.classList.toggle("quiet", !late);
    drawTrend(trend, member);
    say(sync, gone ? "–" : short(member.sync_seconds));
    say(log, bytes(member.log_bytes));
    say(snapshot, member.snapshot_index === 0 ? "none yet" : bytes(member.snapshot_bytes));
    say(uptime, gone ? "–" : long(member.uptime_seconds));
    for (const cell of [sync, log, snapshot, uptime]) cell.classList.toggle("quiet", gone);
  }

  // The time at the charts' right edge. With reduced motion, it advances only every ten seconds.
  function edge() {
    return calm.matches ? Math.ceil(known() / 10) * 10 : known();
  }

  // Draws a sparkline of how far a member was behind; a flat line is good.
  function drawTrend(cell, member) {
    const points = samples.map((sample) => [sample.at, sample.behind ? (sample.behind[member.id] ?? null) : null]);
    const most = Math.max(50, ...points.map(([, value]) => value ?? 0));
    const svg =
      cell.firstChild ||
      cell.appendChild(
        made(
          "svg",
          { viewBox: "0 0 160 22", preserveAspectRatio: "none", role: "img" },
          made("path", { class: "area" }),
          made("path", { class: "curve" }),
        ),
      );
    const end = edge();
    const place = ([at, value]) => [
      160 * (1 - (end - at) / CHART_SECONDS),
      value === null ? null : 20.5 - 19 * (value / most),
    ];
    const [area, curve] = paths(points.map(place), 21.5);
    svg.children[0].setAttribute("d", area);
    svg.children[1].setAttribute("d", curve);
    mark(svg, "aria-label", most > 50 ? `was up to ${count(most)} entries behind` : "never far behind");
  }

  // Returns [area, curve] as path data; a value of null leaves a gap.
  function paths(points, bottom) {
    let area = "";
    let curve = "";
    let run = [];
    const close = () => {
      if (run.length) {
        const line = run.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L");
        curve += `M${line}${run.length === 1 ? "h1" : ""}`;
        area += `M${run[0][0].toFixed(1)} ${bottom}L${line}L${run[run.length - 1][0].toFixed(1)} ${bottom}z`;
      }
      run = [];
    };
    for (const point of points) {
      if (point[1] === null) close();
      else if (point[0] >= -4) run.push(point);
    }
    close();
    return [area, curve];
  }

  // The timeline and the list of events.

  function drawLanes() {
    const svg = $("lanes");
    const width = Math.round(svg.parentNode.clientWidth);
    const end = known();
    const span = [300, 600, 1200, 1800, 3600].find((each) => each >= end - since) || 3600;
    const from = end - span;
    const ids = state.members.map((member) => member.id);
    const left = Math.min(130, 14 + 7.2 * Math.max(...ids.map((id) => id.length), 4));
    const step = ids.length > 5 ? 17 : 24;
    const bottom = ids.length * step;
    const x = (at) => left + (width - left) * Math.max(0, (at - from) / span);
    const key = [
      width,
      Math.floor(end / (span / 300)),
      isOld(),
      ids,
      [...events.values()].map((event) => [event.number, event.until]),
    ];
    replaceIfNew(svg, key, () => {
      const parts = [hatch("hatch")];
      const every = { 300: 60, 600: 120, 1200: 300, 1800: 600, 3600: 900 }[span] * (width < 460 ? 2 : 1);
      for (let ago = 0; ago <= span; ago += every) {
        const isFirst = ago + every > span;
        parts.push(
          made("line", { class: "axis", x1: x(end - ago), x2: x(end - ago), y2: bottom + 2 }),
          made(
            "text",
            {
              x: x(end - ago),
              y: bottom + 15,
              "text-anchor": ago ? (isFirst ? "start" : "middle") : "end",
            },
            ago ? `${ago / 60}${NBSP}min${isFirst ? " ago" : ""}` : isOld() ? clock(end) : "now",
          ),
        );
      }
      // A node that has left the cluster does not know what happened to the others afterwards.
      const parted = [...events.values()].find(
        ({ kind, node }) => node === state.id && !isMember() && ["removed", "set-aside"].includes(kind),
      )?.at;
      ids.forEach((id, at) =>
        parts.push(
          ...lane(id, at * step + step / 2, x, Math.max(from, since), id === state.id ? end : (parted ?? end)),
        ),
      );
      for (const event of events.values()) {
        if (event.kind !== "leaderless" || (event.until ?? end) < from) continue;
        const begin = x(Math.max(from, event.at));
        parts.push(
          made(
            "rect",
            {
              class: "gap",
              x: begin,
              width: Math.max(2, x(event.until ?? end) - begin),
              height: bottom,
            },
            made("title", {}, `No leader, ${clock(event.at)}`),
          ),
          made("rect", { class: "gap-edge", x: begin, width: 2, height: bottom }),
        );
      }
      return parts;
    });
    mark(svg, "viewBox", `0 0 ${width} ${bottom + 20}`);
    mark(svg, "height", bottom + 20);
  }

  function lane(id, y, x, from, end) {
    const name = id.length > 16 ? `${id.slice(0, 15)}…` : id;
    const parts = [made("text", { class: "name", y: y + 4 }, name, made("title", {}, id))];
    const own = [...events.values()].filter((event) => event.node === id && (event.until ?? end) > from);
    const begun = Math.max(from, ...own.filter((event) => event.kind === "joined").map((event) => event.at));
    const over = Math.min(end, ...own.filter((event) => event.kind === "removed").map((event) => event.at));
    parts.push(
      made("rect", {
        class: "follows",
        x: x(begun),
        y: y - 1,
        width: Math.max(0, x(over) - x(begun)),
        height: 2,
      }),
    );
    for (const event of own) {
      const begin = x(Math.max(from, event.at));
      const size = Math.max(2, x(event.until ?? end) - begin);
      if (event.kind === "leads") {
        parts.push(
          made(
            "rect",
            { class: "leads", x: begin, y: y - 7, width: size, height: 14, rx: 2 },
            made("title", {}, `${event.text}, ${clock(event.at)}`),
          ),
        );
        if (size > 56)
          parts.push(made("text", { class: "on-lead", x: begin + 6, y: y + 4 }, `term ${count(event.term)}`));
      } else if (["unreachable", "set-aside"].includes(event.kind)) {
        parts.push(
          made("rect", { x: begin, y: y - 4.5, width: size, height: 9, fill: "var(--sheet)" }),
          made(
            "rect",
            { class: "away", x: begin, y: y - 4.5, width: size, height: 9 },
            made("title", {}, `${event.text}, ${clock(event.at)}`),
          ),
        );
      }
    }
    return parts;
  }

  function drawEvents() {
    const sorted = [...events.values()]
      .filter((event) => event.kind !== "leaderless" || !event.until)
      .sort((one, other) => other.at - one.at || other.number - one.number);
    const shown = allEvents ? sorted : sorted.slice(0, FEW_EVENTS);
    replaceIfNew(
      $("events"),
      shown.map((event) => [event.number, event.until]),
      () =>
        shown.map((event) =>
          made(
            "li",
            {},
            time(event.at, "ago"),
            event.kind === "leads" ? stateSign("leader") : sign(event.level),
            made(
              "span",
              {},
              event.text,
              event.until > event.at && event.kind !== "leads"
                ? made(
                    "span",
                    { class: "quiet" },
                    ` for ${event.until - event.at < 60 ? short(event.until - event.at) : long(event.until - event.at)}`,
                  )
                : null,
            ),
          ),
        ),
    );
    $("all-events").hidden = sorted.length <= FEW_EVENTS;
    say($("all-events"), allEvents ? "Show fewer" : `Show all ${sorted.length}`);
  }

  // The load charts.

  const rate = (value) => (value === null || value === undefined ? "–" : `${count(value)}${NBSP}/s`);
  const CHARTS = [
    { name: "Writes", unit: rate, keys: ["writes_per_second"], least: 10 },
    {
      name: "Write latency, p99",
      unit: short,
      keys: ["write_p99_seconds", "write_p50_seconds"],
      least: 0.01,
      also: "p50",
    },
    { name: "Disk fsync, slowest", unit: short, keys: ["sync_p99_seconds"], least: 0.01 },
    { name: "Uncommitted", unit: bytes, keys: ["uncommitted_bytes"], least: 1000 },
  ];

  function ceiling(value, least) {
    const most = Math.max(value, least);
    const power = 10 ** Math.floor(Math.log10(most));
    return [1, 1.5, 2, 3, 5, 10].map((each) => each * power).find((each) => each >= most * 0.9999);
  }

  function drawCharts() {
    const end = edge();
    if (!$("charts").children.length) $("charts").append(...CHARTS.map(chart));
    CHARTS.forEach(({ name, unit, keys, least, also }, at) => {
      const figure = $("charts").children[at];
      const svg = figure.lastChild;
      const width = Math.round(svg.clientWidth) || 300;
      const height = Math.round(svg.clientHeight) || 92;
      const values = samples.map((sample) => sample[keys[0]]).filter((value) => value !== null && value !== undefined);
      const top = ceiling(Math.max(0, ...values), least);
      const x = (time) => width * (1 - (end - time) / CHART_SECONDS);
      const y = (value) => height - 1 - (height - 16) * (value / top);
      const place = (key) =>
        samples.map((sample) => [
          x(sample.at),
          sample[key] === null || sample[key] === undefined ? null : y(sample[key]),
        ]);
      const [area, curve] = paths(place(keys[0]), height);
      mark(svg, "viewBox", `0 0 ${width} ${height}`);
      const [grid, base, label, filled, line, second, pointer] = svg.children;
      for (const [each, level] of [
        [grid, 15.5],
        [base, height - 0.5],
      ])
        for (const [key, value] of [
          ["x2", width],
          ["y1", level],
          ["y2", level],
        ])
          mark(each, key, value);
      say(label, unit(top));
      filled.setAttribute("d", area);
      line.setAttribute("d", curve);
      second.setAttribute("d", keys[1] ? paths(place(keys[1]), height)[1] : "");
      const picked = cursor === null ? samples[samples.length - 1] : nearest(cursor);
      mark(pointer, "visibility", cursor === null ? "hidden" : "visible");
      if (picked) {
        for (const key of ["x1", "x2"]) mark(pointer, key, x(picked.at).toFixed(1));
        mark(pointer, "y2", height);
        say(figure.querySelector("b"), unit(picked[keys[0]]));
        if (also) say(figure.querySelector(".also"), picked[keys[1]] === null ? "" : `${also} ${unit(picked[keys[1]])}`);
        say(figure.querySelector(".when"), cursor === null ? "" : ` at ${clock(picked.at)}`);
      }
      if (cursor === null && values.length)
        mark(
          svg,
          "aria-label",
          `${name}, last 5 minutes: ${unit(Math.min(...values))} to ${unit(Math.max(...values))}`,
        );
    });
  }

  const nearest = (at) =>
    samples.reduce(
      (best, sample) => (!best || Math.abs(sample.at - at) < Math.abs(best.at - at) ? sample : best),
      null,
    );

  function chart({ name }) {
    const svg = made(
      "svg",
      { role: "img", "aria-label": name },
      made("line", { class: "axis" }),
      made("line", { class: "axis" }),
      made("text", { y: 11 }),
      made("path", { class: "area" }),
      made("path", { class: "curve" }),
      made("path", { class: "curve second" }),
      made("line", { class: "cursor", visibility: "hidden" }),
    );
    svg.addEventListener("pointermove", (event) => {
      const box = svg.getBoundingClientRect();
      point(edge() - CHART_SECONDS * (1 - (event.clientX - box.left) / box.width));
    });
    svg.addEventListener("pointerleave", () => point(null));
    return made(
      "figure",
      {},
      made(
        "figcaption",
        {},
        made("span", {}, name, made("span", { class: "when" })),
        " ",
        made("span", { class: "also" }),
        " ",
        made("b"),
      ),
      svg,
    );
  }

  function point(at) {
    cursor = at;
    drawCharts();
  }

  // The collapsible details about this node.

  function drawMore() {
    const own = state.own;
    const groups = {
      Log: [
        ["First entry", count(own.first_index)],
        ["Last entry", count(own.last_index)],
        ["Committed up to", count(own.commit_index)],
        ["Applied up to", count(own.last_applied)],
        ["On this disk up to", count(own.saved_index)],
        ["Size", bytes(own.log_bytes)],
        ["Oldest entry", `${long(own.oldest_log_age_seconds)} old`],
      ],
      Snapshots: [
        ["Last included entry", own.snapshot_index ? count(own.snapshot_index) : "none yet"],
        ["Size", bytes(own.snapshot_bytes)],
        ["Taken since the start", count(own.snapshot_count)],
        ["Failed", count(own.snapshot_failed_count)],
        ["Being sent to", several(own.snapshots_sending ?? 0, "node")],
      ],
      "Clients and delays": [
        ["Connections", count(own.client_count)],
        ["Sessions", count(own.session_count)],
        ["Refused commands", count(own.refused_count)],
        ["Process stalls", slow(own.stall_count, own.stall_longest_seconds)],
        ["Slow log writes", slow(own.slow_save_count, own.slow_save_longest_seconds)],
        ["Unresponsive peers", slow(own.silence_count, own.silence_longest_seconds)],
      ],
      "This node": [
        ["Release", own.version],
        ["Cluster id", own.cluster_id],
        ["State machine version", count(own.machine_version)],
        ["Memory", bytes(own.resident_bytes)],
        ["Uptime", long(own.uptime_seconds)],
        ["Peer address", own.peer_address],
        ["Client address", own.client_address],
      ],
    };
    if (!$("groups").children.length) {
      $("groups").append(
        ...Object.entries(groups).map(([name, rows]) =>
          made(
            "section",
            {},
            made("h3", {}, name),
            made("dl", {}, ...rows.map(([term]) => made("div", {}, made("dt", {}, term), made("dd")))),
          ),
        ),
      );
    }
    const fields = $("groups").querySelectorAll("dd");
    Object.values(groups)
      .flat()
      .forEach(([, value], at) => say(fields[at], value ?? "–"));
  }

  const slow = (times, longest) => (times ? `${count(times)}, longest ${short(longest)}` : "none");

  // The application: a table for each list of the status that has entries.

  const percent = (share) => (share === null ? "–" : (100 * share).toFixed(1) + NBSP + "%");
  const relative = (at) => (at > state.at ? `in ${long(at - state.at)}` : `${long(state.at - at)} ago`);
  const FAULT_COLUMNS = ["Failures", "Failed", "Left out", "Duplicates", "Error"];
  const SIZE_COLUMNS = { Memory: (it) => bytes(it.size_bytes), "Of the quota": (it) => percent(it.quota_share) };

  // A follower's zeros for a command would suggest that nobody calls it.
  const ifRunHere = (key) => (it) =>
    it.calls || it.kind === "query" || state.role === "leader" ? count(it[key]) : "–";

  function methodsNote() {
    const own = `Run by ${state.id} since its start.`;
    if (state.role === "leader") return `${own} Earlier leaders have their own counts.`;
    return `${own} Only the leader runs commands${state.leader ? `: see the page of ${state.leader}` : ""}.`;
  }

  const LISTS = {
    methods: {
      title: "Methods",
      note: methodsNote,
      largest: "total_seconds",
      columns: {
        Calls: ifRunHere("calls"),
        Refusals: ifRunHere("refusals"),
        Failures: ifRunHere("failures"),
        Mean: (it) => short(it.calls ? it.total_seconds / it.calls : null),
        Longest: (it) => short(it.calls ? it.longest_seconds : null),
      },
    },
    queues: {
      title: "Queues",
      note: () => (state.own.queues_truncated ? "There are more; raft coordination queues lists all." : ""),
      isHeld: true,
      largest: "waiting",
      columns: {
        Waiting: (it) => count(it.waiting),
        Oldest: (it) => long(it.waiting ? it.oldest_seconds : null),
        Delayed: (it) => count(it.delayed),
        Running: (it) => count(it.running),
        Failed: (it) => count(it.failed),
      },
    },
    tables: { title: "Tables", largest: "size_bytes", columns: { Rows: (it) => count(it.rows), ...SIZE_COLUMNS } },
    indexes: {
      title: "Indexes",
      largest: "size_bytes",
      columns: {
        Entries: (it) => count(it.entries),
        "Left out": (it) => count(it.failed_rows),
        Duplicates: (it) => count(it.duplicates),
        "Broken references": (it) => count(it.broken_references),
        ...SIZE_COLUMNS,
      },
    },
    schedules: {
      title: "Schedules",
      isHeld: true,
      columns: {
        When: (it) => it.schedule,
        "Last run": (it) => (it.last_at === null ? "never" : relative(it.last_at)),
        "Next run": (it) => (it.next_at === null ? "–" : `due ${relative(it.next_at)}`),
        Error: (it) => it.error || "–",
      },
    },
    passes: {
      title: "Passes",
      isHeld: true,
      columns: {
        Table: (it) => it.table,
        Rows: (it) => `${count(it.done + it.refused + it.failed)} of ${count(it.total)}`,
        Refused: (it) => count(it.refused),
        Failed: (it) => count(it.failed),
      },
    },
    limits: {
      title: "Limits",
      columns: { Used: (it) => count(it.used), Limit: (it) => count(it.limit), Share: (it) => percent(it.used / it.limit) },
    },
  };

  function madeList(key) {
    const { title, columns } = LISTS[key];
    const heads = ["Name", ...Object.keys(columns)].map((name) => made("th", { scope: "col" }, name));
    const table = made("table", {}, made("thead", {}, made("tr", {}, ...heads)), made("tbody"));
    return made("div", {}, made("h3"), made("p"), made("div", { role: "group", tabindex: 0, "aria-label": title }, table));
  }

  function fillList(element, key) {
    const { title, note, isHeld, largest, columns } = LISTS[key];
    const entries = listed(key);
    if (largest) entries.sort((one, other) => other[largest] - one[largest]);
    say(element.querySelector("h3"), isHeld && state.own.timers_held ? `${title} (held)` : title);
    say(element.querySelector("p"), note?.() ?? "");
    drawEach(
      element.querySelector("tbody"),
      entries,
      (it) => it.name,
      (it) => made("tr", {}, made("th", { scope: "row" }, it.name), ...Object.keys(columns).map(() => made("td"))),
      (row, it) =>
        Object.entries(columns).forEach(([name, read], at) => {
          const [cell, text] = [row.children[at + 1], read(it)];
          say(cell, text);
          mark(cell, "class", FAULT_COLUMNS.includes(name) && !["0", "–"].includes(text) ? "faults" : null);
        }),
    );
  }

  const listed = (key) => (state.own[key] ?? []).filter((it) => key !== "limits" || it.used);

  function drawApplication() {
    const keys = Object.keys(LISTS).filter((key) => listed(key).length);
    $("application").hidden = !keys.length;
    drawEach($("lists"), keys, String, madeList, fillList);
  }

  // Redraws the whole page.

  function draw() {
    drawLink();
    if (!state) {
      if (performance.now() < 5000) return;
      say($("verdict"), "No answer yet");
      say($("summary"), "This page keeps trying to connect. The links at the bottom give the raw data.");
      return;
    }
    say($("cluster"), state.cluster);
    say($("self"), state.id);
    say($("more-self"), state.id);
    drawVerdict();
    drawFacts();
    drawMembers();
    drawApplication();
    drawLanes();
    drawEvents();
    drawCharts();
    if ($("more").open) drawMore();
    for (const element of document.querySelectorAll("time[data-at]")) updateTime(element);
  }

  // The event stream. EventSource reconnects automatically, except after a response that is not a
  // stream.

  let wait = 1;
  let stream = null;
  let retry = null;
  let opened = 0;

  function connect() {
    stream?.close();
    clearTimeout(retry);
    stream = new EventSource("events");
    opened = performance.now();
    const on = (kind, take) =>
      stream.addEventListener(kind, (message) => {
        take(JSON.parse(message.data));
        heard = performance.now();
        wait = 1;
      });
    on("history", (past) => {
      samples = past.samples;
      since = past.since;
      events.clear();
      for (const event of past.events) events.set(event.number, event);
    });
    on("event", (event) => events.set(event.number, event));
    on("state", (newest) => {
      state = newest;
      skew = state.at - Date.now() / 1000;
      samples.push(state.load);
      while (samples.length && samples[0].at < state.at - CHART_SECONDS - 5) samples.shift();
      for (const [number, event] of events) if ((event.until ?? state.at) < state.at - 3600) events.delete(number);
      heard = performance.now();
      draw();
    });
    stream.addEventListener("error", () => {
      if (stream.readyState !== EventSource.CLOSED) return;
      retry = setTimeout(connect, wait * 1000);
      wait = Math.min(15, wait * 2);
    });
  }

  $("all-events").addEventListener("click", () => {
    allEvents = !allEvents;
    drawEvents();
  });
  $("charts").addEventListener("keydown", ({ key }) => {
    const step = { ArrowLeft: -5, ArrowRight: 5 }[key];
    if (step && state) point(Math.min(edge(), Math.max(edge() - CHART_SECONDS, (cursor ?? edge()) + step)));
    else if (key === "Escape") point(null);
  });
  $("charts").addEventListener("blur", () => state && point(null));
  $("more").addEventListener("toggle", () => state && drawMore());
  addEventListener("resize", () => state && draw());
  setInterval(() => (isOld() || !state) && draw(), 1000);
  // A host that has lost power never closes the connection, so reconnect after 20 seconds of
  // silence.
  setInterval(() => performance.now() - Math.max(heard, opened) > 20000 && connect(), 1000);
  connect();
})();
