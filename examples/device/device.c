/* A device in C, on plain HTTP/2: no gRPC or protobuf library.
 *
 *   cc -std=c23 device.c -o device -lcurl -lcjson -lm
 *   ./device http://127.0.0.1:7400 NAME SECONDS
 *
 * For https://, set HOLDFAST_TLS_CA, and _CERT and _KEY or HOLDFAST_TOKEN.
 * cJSON keeps about 15 digits of a number, and strings up to a NUL.
 */
#define _POSIX_C_SOURCE 200809L /* for nanosleep */
#include <cjson/cJSON.h>
#include <curl/curl.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <time.h>

constexpr size_t ROOM = 160 * 1024; /* for the largest patch; your settings need less */

static unsigned char request[ROOM], response[ROOM];
static size_t sent, received;
static long status, retry_after_ms;
static unsigned long long sequence; /* with it, a report that arrives late does not count */
static bool is_late;
static cJSON *settings; /* a real device keeps these two in one file */
static char point[25];

/* In groups of 7 bits. */
static void add_number(unsigned long long left) {
    for (; left > 127; left >>= 7) request[sent++] = left | 128;
    request[sent++] = left;
}

/* A string field: its number, its length, its bytes. */
static void add(int number, const char *text) {
    size_t length = strlen(text);
    if (sent + length + 24 > ROOM) abort();
    request[sent++] = number << 3 | 2;
    add_number(length);
    memcpy(request + sent, text, length);
    sent += length;
}

static unsigned long long varint(size_t *at) {
    unsigned long long value = 0;
    for (int shift = 0; *at < received && shift < 64; shift += 7) {
        value |= (response[*at] & 127ULL) << shift;
        if (response[(*at)++] < 128) break;
    }
    return value;
}

static size_t on_body(char *data, size_t, size_t size, void *) {
    if (received + size > ROOM) return 0;
    memcpy(response + received, data, size);
    received += size;
    return size;
}

/* Headers and trailers. */
static size_t on_header(char *data, size_t, size_t size, void *) {
    char line[256];
    snprintf(line, sizeof line, "%.*s", (int)size, data);
    sscanf(line, "grpc-status: %ld", &status);
    sscanf(line, "holdfast-retry-after-ms: %ld", &retry_after_ms);
    if (sscanf(line, "holdfast-sequence: %llu", &sequence) == 1) /* the clock was ahead before the restart */
        sequence += 1000, is_late = true;
    if (status > 0 && !strncmp(line, "grpc-message:", 13)) fputs(line, stderr);
    return size;
}

/* Sends the request; returns whether it has succeeded. */
static bool call(const char *url) {
    CURL *curl = curl_easy_init();
    struct curl_slist *headers = curl_slist_append(nullptr, "content-type: application/grpc");
    headers = curl_slist_append(curl_slist_append(headers, "te: trailers"), "grpc-timeout: 120S");
    if (getenv("HOLDFAST_TOKEN") && *getenv("HOLDFAST_TOKEN") && !strncmp(url, "https:", 6)) {
        char line[256];
        snprintf(line, sizeof line, "authorization: Bearer %s", getenv("HOLDFAST_TOKEN"));
        headers = curl_slist_append(headers, line);
    }
    for (int i = 1; i < 5; i++) request[i] = (sent - 5) >> (32 - 8 * i); /* a zero, then the length */
    received = retry_after_ms = 0, is_late = false, status = -1;
    curl_easy_setopt(curl, CURLOPT_URL, url);
    curl_easy_setopt(curl, CURLOPT_NOPROXY, "*");
    curl_easy_setopt(curl, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_2_PRIOR_KNOWLEDGE);
    curl_easy_setopt(curl, CURLOPT_HTTPHEADER, headers);
    curl_easy_setopt(curl, CURLOPT_POSTFIELDS, request);
    curl_easy_setopt(curl, CURLOPT_POSTFIELDSIZE, (long)sent);
    curl_easy_setopt(curl, CURLOPT_WRITEFUNCTION, on_body);
    curl_easy_setopt(curl, CURLOPT_HEADERFUNCTION, on_header);
    curl_easy_setopt(curl, CURLOPT_TIMEOUT, 125L);
    if (getenv("HOLDFAST_TLS_CA")) curl_easy_setopt(curl, CURLOPT_CAINFO, getenv("HOLDFAST_TLS_CA"));
    curl_easy_setopt(curl, CURLOPT_SSLCERT, getenv("HOLDFAST_TLS_CERT"));
    curl_easy_setopt(curl, CURLOPT_SSLKEY, getenv("HOLDFAST_TLS_KEY"));
    CURLcode code = curl_easy_perform(curl);
    if (code) fprintf(stderr, "%s\n", curl_easy_strerror(code));
    curl_easy_cleanup(curl);
    curl_slist_free_all(headers);
    return !code && !status;
}

/* Applies a JSON merge patch to an object. */
static void merge(cJSON *target, const cJSON *patch) {
    for (const cJSON *field = patch->child; field; field = field->next) {
        cJSON *old = cJSON_GetObjectItemCaseSensitive(target, field->string);
        if (!cJSON_IsObject(field) || !cJSON_IsObject(old))
            cJSON_DeleteItemFromObjectCaseSensitive(target, field->string), old = nullptr;
        if (cJSON_IsObject(field))
            merge(old ? old : cJSON_AddObjectToObject(target, field->string), field);
        else if (!cJSON_IsNull(field))
            cJSON_AddItemToObject(target, field->string, cJSON_Duplicate(field, 1));
    }
}

/* Reports the settings and takes what was missed. 1: they have changed, 0: they have not, -1: an error. */
static int sync_once(const char *url, const char *name) {
    char *report = cJSON_PrintUnformatted(settings), next[sizeof point] = "";
    /* Settings matter more than reports. */
    bool is_refused = status == 3 || (status == 9 && !is_late) || (status == 8 && !retry_after_ms);
    sent = 5;
    add(1, "fleet"), add(2, name), add(3, point), add(4, is_refused ? "" : report);
    request[sent++] = 5 << 3, request[sent++] = 1; /* replace */
    request[sent++] = 9 << 3, add_number(++sequence);
    free(report);
    if (!call(url)) return -1;

    size_t patch_at = 0, patch_size = 0;
    bool full = false;
    for (size_t at = 5; at < received;) {
        unsigned long long tag = varint(&at), value = varint(&at);
        if (tag == 3 << 3) full = value;
        if ((tag & 7) == 0) continue;
        if ((tag & 7) != 2 || value > received - at) return -1;
        if (tag >> 3 == 1) patch_at = at, patch_size = value;
        if (tag >> 3 == 2) snprintf(next, sizeof next, "%.*s", (int)value, response + at);
        at += value;
    }
    if (patch_size) {
        cJSON *patch = cJSON_ParseWithLength((char *)response + patch_at, patch_size);
        if (!patch) return -1;
        if (full) cJSON_Delete(settings), settings = cJSON_CreateObject();
        merge(settings, patch);
        cJSON_Delete(patch);
    }
    strcpy(point, next);
    return patch_size > 0;
}

static double chance() {
    unsigned short bits = 0;
    return getrandom(&bits, sizeof bits, 0) > 0 ? bits / 65536.0 : 0.5;
}

static void rest(double seconds) {
    nanosleep(&(struct timespec){seconds, 1e9 * fmod(seconds, 1)}, nullptr);
}

int main(int count, char **words) {
    if (count != 4 || atof(words[3]) <= 0) return fputs("usage: device URL NAME SECONDS\n", stderr), 2;
    char url[512];
    snprintf(url, sizeof url, "%s/holdfast.v1.Devices/Sync", words[1]);
    settings = cJSON_CreateObject(), sequence = time(nullptr) * 1000ULL;
    for (double pause = 1;;) {
        int result = sync_once(url, words[2]);
        pause = result < 0 ? fmin(2 * pause, 300) : 1;
        if (result < 0) rest(retry_after_ms ? retry_after_ms / 1e3 : pause * chance());
        if (result == 0) rest(atof(words[3]) * (0.5 + chance()));
        if (result > 0) { /* the next sync reports them */
            char *text = cJSON_PrintUnformatted(settings);
            puts(text), fflush(stdout), free(text);
        }
    }
}
