// Shows each Web Push message, also while no page is open.
addEventListener("push", (event) => {
  const { sender, message, unread = 1 } = event.data.json();
  event.waitUntil(registration.showNotification(`${sender} (${unread} unread)`, { body: message }));
});
