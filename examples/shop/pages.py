"""The shop's HTML templates. A template escapes the values that it inserts."""

from tornado import template

LAYOUT = """<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width">
<title>%(title)s - Shop</title>
<style>
  body { font: 1rem/1.5 system-ui; max-width: 32rem; margin: auto; padding: 1rem }
  h1 { line-height: 1.2 }
  p, dd { margin: 0 0 1rem; overflow-wrap: anywhere }
  dt, label { font-weight: bold }
  input, button { font: inherit; padding: 0.5rem 1rem }
  input { box-sizing: border-box; width: 100%%; margin-bottom: 1rem }
  [role=alert] { color: #b00020 }
</style>
<h1>%(title)s</h1>
%(body)s"""


def page(title, body):
    return template.Template(LAYOUT % {"title": title, "body": body})


FORM = page(
    "New order",
    """{% if "error" in data %}<p role="alert">{{ data["error"] }}</p>{% end %}
<form method="post" action="/orders">
  <input type="hidden" name="id">
  <label for="item">Item</label>
  <input id="item" name="item" value="{{ data["item"] }}" required autofocus>
  <button>Order</button>
</form>
<script>
  // An item keeps its id until this tab has shown its invoice. Until then,
  // ordering it again, even after the Back button, retries the same order.
  document.forms[0].onsubmit = () => {
    const fields = new FormData(document.forms[0]);
    const key = "order of " + fields.get("item").trim();
    sessionStorage[key] ??= crypto.getRandomValues(new Uint32Array(4)).join("-");
    document.querySelector("[name=id]").value = sessionStorage[key];
  };
</script>""",
)

UNCONFIRMED = page(
    "Order not confirmed",
    """<p role="alert">{{ data["error"] }}</p>
<dl>
  <dt>Order <dd>{{ data["id"] }}
  <dt>Item <dd>{{ data["item"] }}
</dl>
<form method="post" action="/orders">
  <input type="hidden" name="id" value="{{ data["id"] }}">
  <input type="hidden" name="item" value="{{ data["item"] }}">
  <button>Retry this order</button>
</form>""",
)

WAITING = page(
    "Waiting for your invoice",
    """<p>This is taking longer than usual. The page keeps checking.</p>
<p>Billing may be delayed. But if the shop runs on in-memory servers and has been
restarted, it no longer has your order, and you need to order again.</p>
<a href="/">Go to the order form</a>""",
)

INVOICE = page(
    "Invoice",
    """<dl>
  <dt>Order <dd>{{ data["id"] }}
  <dt>Item <dd>{{ data["item"] }}
  <dt>Total <dd>{{ data["total"] }}
</dl>
<a href="/">Order again</a>
<script>
  // This order is complete, so the next one for its item gets a new id.
  for (const [key, id] of Object.entries(sessionStorage)) {
    if (id === document.querySelector("dd").innerText) delete sessionStorage[key];
  }
</script>""",
)
