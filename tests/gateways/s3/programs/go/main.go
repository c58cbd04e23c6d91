// Uses a new bucket through minio-go, and exits with 1 at the first wrong answer.
//
// Its arguments are the host and port, the access key, its secret, and the name of the bucket.
package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const mebibyte = 1 << 20

var (
	ctx    = context.Background()
	client *minio.Client
	bucket string
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(what string, found, wanted any) {
	if fmt.Sprint(found) != fmt.Sprint(wanted) {
		log.Panicf("%s: %v, not %v", what, found, wanted)
	}
}

func put(key string, content []byte, options minio.PutObjectOptions) (minio.UploadInfo, error) {
	return client.PutObject(ctx, bucket, key, bytes.NewReader(content), int64(len(content)), options)
}

func read(key string) []byte {
	return must(io.ReadAll(must(client.GetObject(ctx, bucket, key, minio.GetObjectOptions{}))))
}

func list(options minio.ListObjectsOptions) (keys []string) {
	for each := range client.ListObjects(ctx, bucket, options) {
		check(each.Err)
		if each.IsDeleteMarker {
			each.Key += " deleted"
		}
		keys = append(keys, each.Key)
	}
	return keys
}

func writeAndRead() {
	large := make([]byte, 11*mebibyte)
	rand.New(rand.NewSource(1)).Read(large)
	for name, options := range map[string]minio.PutObjectOptions{
		"whole":    {},
		"parts":    {PartSize: 5 * mebibyte},
		"md5":      {PartSize: 5 * mebibyte, SendContentMd5: true},
		"unsigned": {DisableContentSha256: true},
		"crc32c":   {PartSize: 5 * mebibyte, Checksum: minio.ChecksumFullObjectCRC32C},
		"sha256":   {Checksum: minio.ChecksumSHA256},
	} {
		must(put("large/"+name, large, options))
		expect(name, bytes.Equal(read("large/"+name), large), true)
	}
	unknown := minio.PutObjectOptions{PartSize: 5 * mebibyte}
	must(client.PutObject(ctx, bucket, "large/stream", io.MultiReader(bytes.NewReader(large)), -1, unknown))

	middle := make([]byte, 10)
	object := must(client.GetObject(ctx, bucket, "large/stream", minio.GetObjectOptions{}))
	must(object.ReadAt(middle, 5*mebibyte-5))
	expect("bytes of two parts", middle, large[5*mebibyte-5:][:10])

	source := minio.CopySrcOptions{Bucket: bucket, Object: "large/whole"}
	must(client.ComposeObject(ctx, minio.CopyDestOptions{Bucket: bucket, Object: "large/twice"}, source, source))
	expect("a composed object", bytes.Equal(read("large/twice"), append(large, large...)), true)
}

func describe() {
	options := minio.PutObjectOptions{
		UserMetadata: map[string]string{"Colour": "blue"},
		UserTags:     map[string]string{"kind": "a report"},
	}
	options.SetMatchETagExcept("*")
	must(put("small/a b+c", []byte("1"), options))
	_, err := put("small/a b+c", []byte("2"), options)
	expect("a second creation", minio.ToErrorResponse(err).Code, "PreconditionFailed")
	target := minio.CopyDestOptions{Bucket: bucket, Object: "small/in/é"}
	must(client.CopyObject(ctx, target, minio.CopySrcOptions{Bucket: bucket, Object: "small/a b+c"}))

	for _, first := range []bool{false, true} {
		found := list(minio.ListObjectsOptions{Prefix: "small/", MaxKeys: 1, UseV1: first})
		expect("a listing", found, []string{"small/a b+c", "small/in/"})
	}
	described := 0
	for each := range client.ListObjects(ctx, bucket, minio.ListObjectsOptions{Prefix: "small/", Recursive: true, WithMetadata: true}) {
		check(each.Err)
		expect("listed metadata", each.UserMetadata["X-Amz-Meta-Colour"], "blue")
		expect("listed tags", each.UserTags["kind"], "a report")
		described++
	}
	expect("objects with metadata", described, 2)

	link := must(client.PresignedGetObject(ctx, bucket, "small/a b+c", time.Minute, nil))
	expect("a signed URL", string(must(io.ReadAll(must(http.Get(link.String())).Body))), "1")
}

func lockAndRemove() {
	mode, until := minio.Governance, time.Now().Add(time.Hour).Truncate(time.Second)
	locked := must(put("locked", []byte("1"), minio.PutObjectOptions{Mode: mode, RetainUntilDate: until}))
	check(client.RemoveObject(ctx, bucket, "locked", minio.RemoveObjectOptions{}))
	must(put("locked", []byte("2"), minio.PutObjectOptions{}))
	found := list(minio.ListObjectsOptions{Prefix: "locked", WithVersions: true, MaxKeys: 2})
	expect("versions", strings.Join(found, ", "), "locked, locked deleted, locked")

	_, kept, err := client.GetObjectRetention(ctx, bucket, "locked", locked.VersionID)
	check(err)
	expect("a retention", kept.Equal(until), true)
	err = client.RemoveObject(ctx, bucket, "locked", minio.RemoveObjectOptions{VersionID: locked.VersionID})
	expect("a locked version stays", err != nil, true)

	all := client.ListObjects(ctx, bucket, minio.ListObjectsOptions{Recursive: true, WithVersions: true})
	for failure := range client.RemoveObjects(ctx, bucket, all, minio.RemoveObjectsOptions{GovernanceBypass: true}) {
		check(failure.Err)
	}
}

func main() {
	login := credentials.NewStaticV4(os.Args[2], os.Args[3], "")
	client = must(minio.New(os.Args[1], &minio.Options{Creds: login, TrailingHeaders: true}))
	bucket = os.Args[4]
	check(client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{ObjectLocking: true}))
	writeAndRead()
	describe()
	lockAndRemove()
	check(client.RemoveBucket(ctx, bucket))
	expect("the bucket exists", must(client.BucketExists(ctx, bucket)), false)
	fmt.Println("all answers were right")
}
