// Where the user is: everything after # in the address, so that links and bookmarks work.
// Browsers do not send this part to any server, and the token is there.

export const read = () => new URLSearchParams(location.hash.slice(1));

// Return the address of a page. The token and the chosen run stay.
export function link(page, parameters = {}) {
  const here = read();
  const there = new URLSearchParams();
  for (const name of ["token", "run"]) if (here.has(name)) there.set(name, here.get(name));
  there.set("page", page);
  change(there, parameters);
  return `#${there}`;
}

// Remember something about the present page without a new entry in the browser's history.
export function note(parameters) {
  const here = read();
  change(here, parameters);
  history.replaceState(history.state, "", `#${here}`);
}

// Keep how the present page looks, for when the user comes back to it.
export const remember = (view) => history.replaceState(view, "");

export const remembered = () => history.state;

function change(place, parameters) {
  for (const [name, value] of Object.entries(parameters)) {
    if (value == null || value === "") place.delete(name);
    else place.set(name, value);
  }
}
