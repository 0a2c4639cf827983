#!/bin/sh
# Serves /health on port 8080, and passes requests for / to the CGI script /handler.sh.
set -eu
mkdir -p /www/cgi-bin
echo ok >/www/health
cp /handler.sh /www/cgi-bin/index.cgi
chmod 755 /www/cgi-bin/index.cgi
exec httpd -f -v -p 8080 -h /www
