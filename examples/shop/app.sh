#!/bin/sh
# The application, as a CGI script: ?order places an order, and every request shows the number of orders.
query=count
[ "${QUERY_STRING:-}" != order ] || query=insert
if orders=$(timeout 3 wget -q -O - "http://db:8080/?$query"); then
    printf 'Content-Type: text/plain\r\n\r\n%s! Orders: %s\n' "$GREETING" "$orders"
else
    printf 'Status: 503 Service Unavailable\r\n\r\nThe database does not answer.\n'
fi
