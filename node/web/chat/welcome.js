// Runs on the page after a registration by invitation. It opens the chat, which takes the credentials and deletes them.
sessionStorage.setItem("muster-login", JSON.stringify({ ...document.currentScript.dataset }));
location.replace("/chat");
