FROM registry.invalid/python:debian
ENV PYTHONUNBUFFERED=1 DJANGO_SETTINGS_MODULE=editor.settings
WORKDIR /app
COPY . .
RUN SECRET_KEY=x DB_PASSWORD=x python manage.py collectstatic --noinput -v0 && mkdir -p media && chown app media
USER app
CMD ["python", "-m", "gunicorn", "--bind", "0.0.0.0:8000", "--threads", "4", "mysite.wsgi"]
