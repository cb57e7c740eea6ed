// Keeps uploaded files out of the console's origin under MLflow's web UI. It runs before the UI's own scripts.
//
// The UI previews a file through a blob: URL. That URL has the console's origin and none of the download's headers, so
// HTML or SVG that is opened from it in a new tab could run scripts with the visitor's session. Therefore no blob: URL
// gets a type that browsers run as a document.
"use strict";

(() => {
  const { createObjectURL, revokeObjectURL } = URL;
  const PASSIVE = /^((image|audio|video)\/[\w.-]+|text\/(plain|csv|javascript)|application\/(pdf|json|javascript))(;[^,]*)?$/;
  const htmlFiles = new Map();

  // A data: URL has an opaque origin. Only a synchronous request can read a blob before this function returns.
  function toSvgDataUrl(blobUrl) {
    const request = new XMLHttpRequest();
    request.open("GET", blobUrl, false);
    request.overrideMimeType("text/plain; charset=x-user-defined");
    request.send();
    revokeObjectURL(blobUrl);
    const bytes = request.responseText.replace(/[^\0-\x7f]/g, (byte) => String.fromCharCode(byte.charCodeAt(0) & 0xff));
    return `data:image/svg+xml;base64,${btoa(bytes)}`;
  }

  URL.createObjectURL = (blob) => {
    if (!(blob instanceof Blob) || PASSIVE.test(blob.type)) return createObjectURL(blob);
    const url = createObjectURL(new Blob([blob], { type: "application/octet-stream" }));
    if (blob.type.startsWith("image/svg+xml")) return toSvgDataUrl(url);
    if (blob.type.startsWith("text/html")) htmlFiles.set(url, blob);
    return url;
  };

  URL.revokeObjectURL = (url) => {
    htmlFiles.delete(url);
    revokeObjectURL(url);
  };

  // HTML is shown by a page that the server sandboxes. Unlike a blob: URL, that page does not inherit this one's
  // content security policy, so interactive figures work.
  HTMLIFrameElement.prototype.setAttribute = function (name, value) {
    const file = name === "src" && htmlFiles.get(value);
    if (file) {
      this.onload = () => {
        this.onload = null;
        this.contentWindow.postMessage(file, "*");
      };
    }
    Element.prototype.setAttribute.call(this, name, file ? "mlflow-ui/preview" : value);
  };
})();
