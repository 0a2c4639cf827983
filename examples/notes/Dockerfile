FROM python:3.13-slim
RUN python -m pip install --no-cache-dir "psycopg[binary]"
WORKDIR /app
COPY notes.py .
COPY migrations migrations
CMD ["python", "notes.py", "serve"]
