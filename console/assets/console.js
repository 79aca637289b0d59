// What scripts add to pages that work without them: copy buttons, help with forms, and control over live updates.
"use strict";

const connection = document.getElementById("connection");
const pause = document.getElementById("pause");
let isPaused = false;
let updatedAt = new Date();

if (pause) {
  pause.hidden = false;
  pause.addEventListener("click", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume updates" : "Pause updates";
  });
}

// Nobody sees a hidden tab, and an update would take away the text that somebody is selecting.
document.addEventListener("htmx:before:request", (event) => {
  const isUpdate = event.target.id === "content";
  if (isUpdate && (isPaused || document.hidden || !getSelection().isCollapsed)) event.preventDefault();
});

// Old figures must not look like present ones.
function reportFailure(problem) {
  connection.textContent = `${problem} This page is from ${updatedAt.toLocaleTimeString()}.`;
  document.body.classList.add("outdated");
}

document.addEventListener("htmx:error", () => reportFailure("The gateway does not answer."));
document.addEventListener("htmx:after:request", ({ detail: { ctx } }) => {
  if (ctx.response.status >= 400) {
    const alert = new DOMParser().parseFromString(ctx.text, "text/html").querySelector("[role=alert]");
    reportFailure(alert ? `${alert.textContent}.` : `The gateway answers with status ${ctx.response.status}.`);
    return;
  }
  updatedAt = new Date();
  connection.textContent = "";
  document.body.classList.remove("outdated");
});

// The second click of a double click would send a change again, and show its refusal.
document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("form[method=post] button")) event.preventDefault();
});

// The editor has no line numbers, so it selects the line of an error.
const editor = document.getElementById("text");
const errorLine = document.querySelector("[role=alert]")?.textContent.match(/console\.yaml:(\d+)/)?.[1];
if (editor && errorLine) {
  const lengthOf = (lines) => editor.value.split("\n", lines).join("\n").length;
  editor.setSelectionRange(lengthOf(errorLine - 1), lengthOf(errorLine));
  editor.focus({ preventScroll: true });
}

for (const button of document.querySelectorAll("button.copy")) {
  button.hidden = false;
  button.addEventListener("click", async () => {
    const code = button.nextElementSibling;
    try {
      await navigator.clipboard.writeText(code.textContent);
      button.textContent = "Copied";
    } catch {
      // Without TLS, browsers offer the clipboard only to pages of this machine.
      getSelection().selectAllChildren(code);
      button.textContent = "Selected";
    }
    setTimeout(() => (button.textContent = "Copy"), 2000);
  });
}
