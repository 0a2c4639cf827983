#!/bin/sh
# The proxy, as a CGI script: passes a request to the application, whose name leads to one of its healthy tasks.
if answer=$(timeout 5 wget -q -O - "http://app:8080/?${QUERY_STRING:-}"); then
    printf 'Content-Type: text/plain\r\n\r\n%s\n' "$answer"
else
    printf 'Status: 502 Bad Gateway\r\n\r\nThe application has failed.\n'
fi
