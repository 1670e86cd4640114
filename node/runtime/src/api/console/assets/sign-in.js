// Signs in with the code of a link from `corduroy console`. The code is the fragment of the address.
"use strict";

const form = document.querySelector("form");
const { code, next } = form.elements;

function useLink() {
  if (location.hash.length < 2) return false;
  code.value = location.hash.slice(1);
  // Otherwise the code would stay in the history.
  history.replaceState(null, "", location.pathname + location.search);
  form.submit();
  return true;
}

// A link that is opened on this page does not load it again.
addEventListener("hashchange", useLink);
if (!useLink()) {
  // A browser that follows a link from another site does not send its session. This page can, and is not needed then.
  fetch(next.value, { headers: { accept: "text/html" }, redirect: "manual" }).then((response) => {
    if (response.type === "basic") location.replace(next.value);
  });
}
