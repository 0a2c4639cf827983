#!/bin/sh
# The database, as a CGI script: one table in a file of the volume. It answers with the number of rows.
table=/data/orders
[ "${QUERY_STRING:-}" != create ] || touch "$table"
if [ ! -f "$table" ]; then
    printf 'Status: 500 Internal Server Error\r\n\r\nThe migration has not run.\n'
    exit
fi
[ "${QUERY_STRING:-}" != insert ] || date >>"$table"
printf 'Content-Type: text/plain\r\n\r\n%s\n' "$(wc -l <"$table")"
