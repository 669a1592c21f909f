// Single sign-on. After it the server gives this tab a device password, which the tab keeps until the user logs out.

import { text } from "./texts.js";

const KEY = "muster-sso";

/** The credentials of this tab, if it has logged in by single sign-on. */
export const ssoLogin = () => JSON.parse(sessionStorage.getItem(KEY));

/** A link for each domain of this page that has an OpenID provider. */
export async function ssoLinks() {
  const response = await fetch(`/sso/domains${location.search}`);
  const link = (domain) => Object.assign(document.createElement("a"), {
    className: "btn btn-primary sso",
    href: `/sso/login?${new URLSearchParams({ page: "chat", domain })}`,
    textContent: text("Single sign-on for {domain}", { domain }),
  });
  return response.ok ? (await response.json()).map(link) : [];
}

/** Gives the password up when the user logs out, or when the server refuses it. Then the login form appears. */
export function watchSso({ api, state }) {
  const login = ssoLogin();
  if (!login) return;
  async function end() {
    sessionStorage.removeItem(KEY);
    const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(login), keepalive: true };
    await fetch("/chat/logout", request).catch(() => {});
    location.reload();
  }
  api.listen.on("logout", end);
  api.listen.on("connectionInitialized", () => state.connfeedback.on("change:connection_status", (_, status) => {
    if (status === converse.env.Strophe.Status.AUTHFAIL) {
      sessionStorage.removeItem(KEY);
      location.reload();
    }
  }));
}
