"""The site's own Django application: an HTTP API that publishes pages, stores uploads and queues tasks.

Django and Wagtail are installed only in the site's image, so mypy does not find the imports of these modules.
"""
