volumes:
  pgdata:
    x-goat:
      backup:
        store: ${BACKUP_STORE:?set it in .env}
        password_secret: backup-password
        credentials_secret: s3
        dump: pg_dump -U postgres -Fc gallery
        load: pg_restore -U postgres -d gallery --clean --if-exists --single-transaction
        schedule: "0 3 * * *"
        keep_last: 3
        keep_daily: 7

  uploads:
    x-goat:
      backup:
        store: ${BACKUP_STORE:?set it in .env}
        password_secret: backup-password
        credentials_secret: s3
        pause: true
        schedule: "30 3 * * *"
        keep_last: 3
        keep_daily: 7
