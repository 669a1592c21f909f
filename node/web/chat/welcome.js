// Runs on the page after a registration by invitation, or after single sign-on. It opens the chat, which takes the credentials.
const { sso, ...login } = document.currentScript.dataset;
sessionStorage.setItem(sso ? "muster-sso" : "muster-login", JSON.stringify(login));
location.replace("/chat");
