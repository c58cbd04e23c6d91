-- Gives each role the rights on the tables of upgrades that it has on `keys`.
DO $$
DECLARE
    granted record;
BEGIN
    FOR granted IN
        SELECT grantee, privilege_type FROM pg_class, aclexplode(relacl)
        WHERE oid = 'keys'::regclass
    LOOP
        EXECUTE format(
            'GRANT %s ON deletions, lock_ttls, empty_ranges TO %s', granted.privilege_type,
            CASE granted.grantee WHEN 0 THEN 'PUBLIC' ELSE granted.grantee::regrole::text END
        );
    END LOOP;
END $$;
