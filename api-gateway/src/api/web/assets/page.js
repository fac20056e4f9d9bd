// The pages work without this script. It updates open pages, shows the progress of uploads, counts selected files, and
// copies links.
"use strict";

const shortcut = document.querySelector("[data-shortcut]");
document.addEventListener("keydown", event => {
  const isTyping = event.target.closest("input, select, textarea");
  if (event.key === "/" && !isTyping && !event.ctrlKey && !event.metaKey && !event.altKey && shortcut?.offsetParent) {
    event.preventDefault();
    shortcut.focus();
  }
});

// The address names the message about a completed action. Remove that name, so that reloads and bookmarks do not show
// the message again.
const address = new URL(location.href);
if (address.searchParams.has("done")) {
  address.searchParams.delete("done");
  history.replaceState(null, "", address);
}

// The pages hide these buttons, because they work only with this script.
function showCopyButtons(root) {
  if (!navigator.clipboard) return;
  for (const button of root.querySelectorAll("button[data-copy]")) button.hidden = false;
}
document.addEventListener("click", async event => {
  const button = event.target.closest("button[data-copy]");
  if (!button) return;
  await navigator.clipboard.writeText(button.dataset.copy);
  if (button.textContent === "Copied") return;
  const label = button.textContent;
  button.textContent = "Copied";
  setTimeout(() => { button.textContent = label; }, 1500);
});
showCopyButtons(document);

// Changes an element until it equals `next`. Parts that stay the same keep their focus and selection, and parts marked
// with `data-keep` keep what the user has entered.
function update(old, next) {
  if (old.isEqualNode(next)) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = next.nodeValue;
    return;
  }
  if (old.hasAttribute("data-keep")) return;
  for (const { name } of [...old.attributes]) {
    if (!next.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  let at = old.firstChild;
  for (const node of [...next.childNodes]) {
    // Elements with an ID are recognised even if other elements have been inserted or removed before them.
    let match = at;
    while (node.id && match && match.id !== node.id) match = match.nextSibling;
    if (!match || match.nodeName !== node.nodeName || (match.id ?? "") !== (node.id ?? "")) {
      old.insertBefore(node, at);
      continue;
    }
    while (at !== match) {
      at = at.nextSibling;
      at.previousSibling.remove();
    }
    update(match, node);
    at = match.nextSibling;
  }
  while (at) {
    const rest = at.nextSibling;
    at.remove();
    at = rest;
  }
}

const live = document.querySelector("[data-live]");
if (live) {
  const offline = document.getElementById("offline");
  const disconnected = offline.textContent;
  let events, warning;
  const say = text => {
    clearTimeout(warning);
    warning = undefined;
    // Screen readers would announce the same text again.
    if (offline.hidden === !text && offline.textContent === text) return;
    offline.textContent = text;
    offline.hidden = !text;
  };
  const connect = () => {
    events = new EventSource("/ui/live?page=" + encodeURIComponent(location.pathname + location.search));
    events.onmessage = event => {
      const { title, content } = JSON.parse(event.data);
      const next = live.cloneNode(false);
      next.innerHTML = content;
      showCopyButtons(next);
      update(live, next);
      document.title = title + " · Pinfold";
      say("");
    };
    events.addEventListener("problem", event => say(JSON.parse(event.data)));
    events.onerror = () => {
      // Short interruptions are normal, because the peer ends each connection after a while.
      warning ??= setTimeout(() => say(disconnected), 3000);
      if (events.readyState === EventSource.CLOSED) setTimeout(recover, 5000);
    };
  };
  // Called when the browser no longer reconnects. The reloaded page shows the reason, for example that the session has
  // ended. If the peer does not respond, or is still starting, this page stays open and tries to reconnect.
  const recover = async () => {
    const status = await fetch(location.href, { method: "HEAD" }).then(reply => reply.status, () => 500);
    if (status < 500) location.reload();
    else follow();
  };
  // Browsers limit the number of connections, so pages in the background close theirs.
  const follow = () => {
    events?.close();
    if (!document.hidden) connect();
  };
  document.addEventListener("visibilitychange", follow);
  window.addEventListener("pagehide", () => events?.close());
  window.addEventListener("pageshow", event => { if (event.persisted) follow(); });
  follow();
}

document.addEventListener("click", event => {
  const question = event.target.closest("button[data-confirm]")?.dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});

// The buttons for the selected entries of a folder appear when there are some.
const selection = document.querySelector(".selection");
if (selection) {
  const list = selection.closest("form");
  const [all, boxes] = [list.querySelector("[data-select-all]"), [...list.querySelectorAll("[name=entry]")]];
  const count = () => {
    const selected = boxes.filter(box => box.checked).length;
    selection.hidden = selected === 0;
    selection.querySelector("[data-count]").textContent = `${selected} selected`;
    if (!all) return;
    all.hidden = false;
    all.checked = selected === boxes.length;
    all.indeterminate = selected > 0 && !all.checked;
  };
  list.addEventListener("change", event => {
    if (event.target === all) for (const box of boxes) box.checked = all.checked;
    count();
  });
  window.addEventListener("pageshow", count);
  count();
}

const EMPTY_FOLDER = "application/x-directory";

// Lists the files and the empty folders below a dropped file or folder, with their paths.
async function filesOf(entry, folder = "") {
  const path = folder + entry.name;
  if (entry.isFile) return [{ path, file: await new Promise((resolve, reject) => entry.file(resolve, reject)) }];
  const [reader, files] = [entry.createReader(), []];
  for (;;) {
    // Each call returns only some of the entries.
    const entries = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (entries.length === 0) {
      return files.length > 0 ? files : [{ path, file: new Blob([], { type: EMPTY_FOLDER }) }];
    }
    for (const child of entries) for (const file of await filesOf(child, path + "/")) files.push(file);
  }
}

function sizeText(bytes) {
  const unit = Math.min(Math.floor(Math.log10(Math.max(bytes, 1)) / 3), 4);
  const number = bytes / 1000 ** unit;
  return number.toFixed(unit && number < 10 ? 1 : 0) + " " + ["B", "kB", "MB", "GB", "TB"][unit];
}

function timeText(seconds) {
  const minutes = Math.round(seconds / 60);
  if (minutes > 90) return `${Math.round(minutes / 60)} hours`;
  if (minutes > 1) return `${minutes} minutes`;
  return seconds > 1 ? `${Math.ceil(seconds)} seconds` : "1 second";
}

const form = document.querySelector("form.upload");
if (form) {
  const drop = form.querySelector(".drop");
  const [chosen, progress] = [form.querySelector(".chosen"), form.querySelector("progress")];
  const [submit, cancel] = [form.querySelector("button.primary"), form.querySelector("[data-cancel]")];
  const offer = button => {
    submit.parentElement.hidden = !button;
    submit.hidden = button !== submit;
    progress.hidden = cancel.hidden = button !== cancel;
    // During an upload, no other files can be chosen, and screen readers do not announce every change of the progress.
    drop.hidden = button === cancel;
    chosen.setAttribute("aria-live", drop.hidden ? "off" : "polite");
  };
  // A folder takes files as soon as they are chosen, and gets their times.
  const isIntoFolder = form.classList.contains("into-folder");
  let files = [];
  form.classList.add("scripted");
  form.querySelector("[data-fallback]")?.remove();
  form.querySelector("[data-hint]").hidden = false;
  offer(null);
  // The HTML has the options first, because the server must receive them before the files. With this script, the order
  // does not matter, so show the more important files first.
  form.prepend(drop, chosen);

  const say = text => {
    chosen.textContent = text;
    chosen.hidden = !text;
  };
  const choose = list => {
    if (drop.hidden) return;
    files = list;
    const bytes = files.reduce((sum, { file }) => sum + file.size, 0);
    const count = files.filter(({ file }) => file.type !== EMPTY_FOLDER).length;
    const what = files.length === 1 ? files[0].path : `${count} ${count === 1 ? "file" : "files"}`;
    say(files.length > 0 ? `${what}, ${sizeText(bytes)}` : "");
    offer(files.length > 0 ? submit : null);
    if (isIntoFolder && files.length > 0) form.requestSubmit();
  };
  form.addEventListener("change", event => {
    if (event.target.type !== "file") return;
    choose([...event.target.files].map(file => ({ path: file.webkitRelativePath || file.name, file })));
  });
  // Files can be dropped anywhere on the page. Otherwise, the browser would open files that miss the frame.
  document.addEventListener("dragleave", () => drop.classList.remove("over"));
  document.addEventListener("dragover", event => {
    if (!event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    drop.classList.add("over");
  });
  document.addEventListener("drop", async event => {
    if (!event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    drop.classList.remove("over");
    // The browser empties this list at the first `await`.
    const items = [...event.dataTransfer.items].filter(item => item.kind === "file");
    const dropped = items.map(item => [item.webkitGetAsEntry(), item.getAsFile()]);
    try {
      const lists = dropped.map(([entry, file]) => (entry ? filesOf(entry) : [{ path: file.name, file }]));
      choose((await Promise.all(lists)).flat());
    } catch (error) {
      say("These files cannot be read: " + error.message);
    }
  });

  const keepOpen = event => event.preventDefault();
  form.addEventListener("submit", event => {
    event.preventDefault();
    if (drop.hidden) return;
    if (files.length === 0) return say("Choose files first.");
    const data = new FormData();
    for (const [name, value] of new FormData(form)) if (typeof value === "string") data.append(name, value);
    const tops = new Set(files.map(({ path }) => path.split("/")[0]));
    if (tops.size > 1) data.append("wrap-with-directory", "true");
    for (const { path, file } of files) {
      const time = isIntoFolder && file.lastModified ? `?mtime=${Math.floor(file.lastModified / 1000)}` : "";
      data.append("file" + time, file, encodeURIComponent(path));
    }

    const [request, started] = [new XMLHttpRequest(), Date.now()];
    request.upload.onprogress = ({ loaded, total }) => {
      progress.value = loaded / total;
      if (loaded === total) return say("The peers are storing it…");
      const left = timeText(((Date.now() - started) / 1000) * (total / loaded - 1));
      say(`${sizeText(loaded)} of ${sizeText(total)}, about ${left} left`);
    };
    const finish = text => {
      window.removeEventListener("beforeunload", keepOpen);
      offer(submit);
      say(text);
    };
    request.onload = () => {
      if (request.status === 200) {
        window.removeEventListener("beforeunload", keepOpen);
        return location.assign(request.responseURL);
      }
      const page = new DOMParser().parseFromString(request.responseText, "text/html");
      finish(page.getElementById("problem")?.textContent ?? "The upload failed. Reload the page and try again.");
    };
    // Once the peer has received everything, it may complete the upload even without a connection.
    const [nothing, look] = isIntoFolder ? ["Nothing was changed.", "Reload the page"] : ["Nothing was pinned.", "Look under Pins"];
    const outcome = () => (progress.value < 1 ? nothing : look + " before you try again.");
    request.onerror = () => finish("The connection to this peer was lost. " + outcome());
    request.onabort = () => finish("Cancelled. " + outcome());
    cancel.onclick = () => request.abort();
    request.open("POST", form.action);
    request.send(data);
    // Leaving the page would cancel the upload, so the browser asks first.
    window.addEventListener("beforeunload", keepOpen);
    offer(cancel);
    progress.value = 0;
  });
}
